use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use icefield_agent_core::drain;
use icefield_api::TraceParent;
use icefield_cgroup::Cgroups;
use icefield_fs::untrusted::remove_tree;
use icefield_plan::{NodeConfig, PlannedReplica, ReplicaId};
use icefield_runtime::accounts::Accounts;
use icefield_runtime::data::access::{self, Access};
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::data::{DataDir, ReplicaDir, private, trash};
use icefield_runtime::driver::{DriverSpec, Drivers, Launch};
use icefield_runtime::launch::{ExecContext, Incarnation, LaunchSpec, ProgramSpec, SandboxSpec};
use icefield_runtime::network::Attachment;
use icefield_runtime::shim::extend_deadline;
use icefield_runtime::time::Uptime;
use icefield_runtime::{Account, StartError};
use icefield_spec::{Bytes, Run, Size, Stop, StopSignal, StopTarget, Unit, replica_variables};

use super::past_attempts;
use super::paths::ReplicaPaths;
use super::ports::{PortUser, first_port_in_use};
use crate::LogLimits;
use crate::files::{self, FileData, FileDrafts, FileError, RenderedFile};
use crate::secrets::{SecretEnv, SecretStore, secret_variables};
use crate::volumes::VolumeDirectories;

/// The stop signal for the monitor of a container or virtual machine.
const MONITOR_STOP: Stop = Stop { signal: StopSignal::Term, to: StopTarget::Main };

/// The per-run launch parameters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunParameters {
    /// The run ID.
    pub(crate) run: u64,
    /// The number of restarts before this run.
    pub(crate) restarts: u32,
    /// The number of consecutive failures before this run.
    pub(crate) failures: u32,
    /// The fencing deadline, if the replica is a singleton.
    pub(crate) deadline: Uptime,
    /// The trace context of the start, if any.
    pub(crate) span: Option<TraceParent>,
}

/// Prepares runs: it writes everything that a supervisor needs into the replica's directory.
pub(crate) struct Launcher {
    pub(crate) dirs: DataDir,
    pub(crate) drivers: Arc<Drivers>,
    pub(crate) groups: Cgroups,
    pub(crate) accounts: Accounts,
    pub(crate) log: LogLimits,
    /// True if secrets may be kept on disk when there is no tmpfs.
    pub(crate) secrets_on_disk: bool,
}

impl Launcher {
    /// Prepares a run of a replica of `node_config` with its secrets and files.
    pub(crate) fn prepare(
        &self,
        node_config: &NodeConfig,
        id: &ReplicaId,
        incarnation: Incarnation,
        (secrets, files): (&SecretStore, &[RenderedFile]),
        network: Option<&Attachment>,
        parameters: RunParameters,
    ) -> Result<LaunchSpec, StartError> {
        let (planned, unit) = planned(node_config, id)?;
        let sized = planned.size.map(|Size { cpu, memory }| Unit { cpu, memory, ..unit.clone() });
        let unit = sized.as_ref().unwrap_or(unit);
        let dirs = self.dirs.replica(id);
        let driver = self.drivers.of(unit)?;
        let paths = ReplicaPaths::of(&self.dirs, id, unit, &incarnation);
        let variables = replica_variables(unit, &paths.context(node_config, id, &planned.uses, &incarnation));
        let mut variables = variables.map_err(StartError::permanent)?;
        if let Some(span) = parameters.span {
            variables.entry(TraceParent::ENV_VAR.into()).or_insert_with(|| span.to_string());
        }
        let values = secrets.values_for(unit).map_err(StartError::retryable)?;
        let account = self.accounts.of(&id.service, unit, &dirs.work(), &dirs.names())?;
        let account = driver.account(&self.drivers.host, account);
        let (access, directories) = self.open_directories(id, unit, &paths.volumes, account.as_ref())?;
        let launch = Launch {
            cluster: &node_config.cluster,
            id,
            run: parameters.run,
            incarnation: &incarnation,
            unit,
            system: &node_config.system,
            variables: &variables,
            account: account.as_ref(),
            dirs: &dirs,
            volumes: &paths.volumes.paths,
            files: &paths.files,
            endpoints: &paths.endpoints,
            network,
        };
        let DriverSpec { mut program, sandbox } = driver.build_spec(&self.drivers.host, &launch)?;
        let exec_context = self.exec_context(&launch, &mut program)?;
        if let Some((port, kind)) = first_port_in_use(claimed_address(node_config, id), &incarnation.ports, &unit.ports)
        {
            let user = PortUser::find(port, kind).map_or_else(|| "another process".to_owned(), |user| user.to_string());
            let error = StartError::retryable(format!("port {port} is in use by {user}"));
            return Err(StartError { used_port: Some(port), ..error });
        }
        let secret = secret_variables(&self.dirs, id, unit, &values, &variables).map_err(StartError::retryable)?;
        let (secret, secret_values) = secret.unzip();
        let spec = LaunchSpec {
            run: parameters.run,
            replica: id.clone(),
            restarts: parameters.restarts,
            failures: parameters.failures,
            // The sandbox monitor translates this into the unit's own stop signal.
            stop: if sandbox.is_some() { MONITOR_STOP } else { unit.stop.unwrap_or_default() },
            stop_grace: unit.stop_grace,
            drain: drain(unit),
            memory: unit.memory,
            memory_limit: unit.memory_limit,
            size: planned.size,
            program,
            directories,
            once: unit.once,
            groups: self.create_cgroups(id, unit, sandbox.as_ref()),
            sandbox,
            mounts: paths.volumes.mounts.clone(),
            shared_volumes: paths.volumes.shared.clone(),
            locks: paths.volumes.locks.clone(),
            secret,
            log: self.log,
            fence: unit.is_singleton().then_some(parameters.deadline),
            account,
            exec_context,
            udp_ports: unit.udp_ports().cloned().collect(),
            incarnation,
        };
        self.write(&spec, unit, (files, secret_values.as_ref()), access)?;
        Ok(spec)
    }

    /// Creates the directories of a replica. Returns the access to its files, and the directories that must belong to its user.
    fn open_directories(
        &self,
        id: &ReplicaId,
        unit: &Unit,
        volumes: &VolumeDirectories,
        owner: Option<&Account>,
    ) -> Result<(Access, Vec<PathBuf>), StartError> {
        let access = if unit.run.is_sandboxed() { Access::for_sandbox_account(owner) } else { Access::of(owner) };
        access::open_paths(&self.dirs, id, access).map_err(StartError::retryable)?;
        volumes.open(access, owner).map_err(StartError::retryable)?;
        if owner.is_none() {
            return Ok((access, Vec::new()));
        }
        let owned = std::iter::once(self.dirs.replica(id).work()).chain(volumes.paths.values().cloned());
        Ok((access, owned.collect()))
    }

    /// Returns the execution context of a host process, and adds its user's login variables. A sandbox provides both itself.
    fn exec_context(&self, launch: &Launch<'_>, program: &mut ProgramSpec) -> Result<ExecContext, StartError> {
        if launch.unit.run.is_sandboxed() {
            return Ok(ExecContext::default());
        }
        for (variable, value) in launch.account.into_iter().flat_map(Account::variables) {
            if !launch.variables.contains_key(&variable) {
                program.environment.insert(variable, value);
            }
        }
        let mut exec_context =
            ExecContext::new(launch.unit, launch.variables, launch.volumes, self.accounts.is_privileged())
                .map_err(StartError::permanent)?;
        if self.drivers.host.separates_users && launch.account.is_some_and(|account| !account.is_root()) {
            // Permissions cannot protect these: Podman makes the path to each container's root world-traversable, and packages are shared.
            for directory in [self.dirs.containers(), self.dirs.machines(), self.dirs.packages().directory().to_owned()]
            {
                access::open_to_services(&directory).map_err(StartError::retryable)?;
                exec_context.hidden.push(directory);
            }
            exec_context.secret_files = files::has_secret_files(launch.unit).then(|| launch.files.to_owned());
        }
        Ok(exec_context)
    }

    /// Creates the cgroups of a replica. If that fails, the replica runs without limits.
    fn create_cgroups(&self, id: &ReplicaId, unit: &Unit, sandbox: Option<&SandboxSpec>) -> Vec<PathBuf> {
        let overhead = sandbox.map_or(0, |sandbox| sandbox.overhead.get());
        let memory = unit.max_memory().map(|limit| Bytes::new(limit.get().saturating_add(overhead)));
        let groups = self.groups.create(&id.file_name(), unit.cpu, memory);
        groups.unwrap_or_else(|error| {
            tracing::warn!(replica = %id, %error, "cannot create cgroups; resource limits are not enforced");
            Vec::new()
        })
    }

    /// Writes a run's launch spec, its files and the values of its secret variables.
    fn write(
        &self,
        spec: &LaunchSpec,
        unit: &Unit,
        (files, secrets): (&[RenderedFile], Option<&SecretEnv>),
        access: Access,
    ) -> Result<(), StartError> {
        let id = &spec.replica;
        let dirs = self.dirs.replica(id);
        write_spec(&dirs, spec)?;
        if spec.secret.is_some() || files::has_secret_files(unit) {
            private::open(&self.dirs, self.secrets_on_disk).map_err(StartError::retryable)?;
        }
        self.replace_files(id, files, access).map_err(StartError::retryable)?;
        let (Some(secret), Some(values)) = (&spec.secret, secrets) else { return Ok(()) };
        let directory = DirBuilder::new().recursive(true).mode(0o700).create(self.dirs.replica_secrets_dir(id));
        directory.map_err(|error| StartError::retryable(format!("cannot store the secret variables: {error}")))?;
        record::write(&secret.file, values, Durability::ThisBoot).map_err(StartError::retryable)
    }

    /// Collects the current inputs for a replica's files. `started_as` is the replica's name when its process started. The files keep using
    /// it, because a rename does not affect the process.
    pub(crate) fn draft_files(
        &self,
        node_config: &NodeConfig,
        id: &ReplicaId,
        started_as: &ReplicaId,
        incarnation: &Incarnation,
        secrets: &SecretStore,
    ) -> Result<FileDrafts, StartError> {
        let (planned, unit) = planned(node_config, id)?;
        let paths = ReplicaPaths::of(&self.dirs, started_as, unit, incarnation);
        let none = BTreeMap::new();
        let is_renamed = started_as != id;
        let uses = if is_renamed { &none } else { &planned.uses };
        let values = secrets.values_for(unit).map_err(StartError::retryable)?;
        let live_secrets = secrets.live_values(unit, &planned.secret_versions).map_err(StartError::retryable)?;
        let data =
            FileData { secrets: &values, live_secrets, endpoints: files::endpoints(&self.dirs, &id.service, unit) };
        let mut drafts =
            files::draft(unit, &paths.context(node_config, started_as, uses, incarnation), &paths.files, &data)?;
        if id.service.namespace().is_some() && files::has_secret_files(unit) {
            // All tenants share /run, which has a tenth of the node's memory.
            drafts.limit_size(Bytes::new(unit.memory.get() / 16));
        }
        if matches!(unit.run, Run::Gateway {}) {
            let gateway = node_config.gateways.get_key_value(&id.service);
            let gateway = gateway
                .ok_or_else(|| StartError::retryable("the gateway's routes are no longer in the node config"))?;
            let values = secrets.values_for_gateway(gateway.1).map_err(StartError::retryable)?;
            drafts.add(files::proxy_config(
                gateway,
                &values,
                node_config.zone.clone(),
                &self.drivers.host,
                &paths.files,
            )?);
        }
        Ok(drafts)
    }

    /// Writes the files of a replica that does not run, and deletes all others that it had.
    fn replace_files(&self, id: &ReplicaId, files: &[RenderedFile], access: Access) -> Result<(), FileError> {
        for directory in [self.dirs.replica(id).files(), self.dirs.replica_secrets_dir(id)] {
            remove_tree(&directory).map_err(|source| FileError::Clear { directory, source })?;
        }
        files.iter().try_for_each(|file| file.write(access))
    }

    /// Deletes everything that a replica leaves, except its volumes and the output of a job's last attempts.
    pub(crate) fn remove(&self, id: &ReplicaId, spec: Option<&LaunchSpec>) {
        if let Some(spec) = spec {
            Cgroups::remove(&spec.groups);
        }
        let dirs = self.dirs.replica(id);
        let private = self.dirs.replica_secrets_dir(id);
        let mut directories = vec![private.as_path()];
        if spec.is_some_and(|spec| spec.once) {
            past_attempts::retain_attempt_logs(&self.dirs, id);
        } else {
            trash::discard_writable(&self.dirs, id);
            directories.push(dirs.root());
        }
        for directory in directories {
            if let Err(error) = remove_tree(directory) {
                tracing::warn!(replica = %id, %error, "cannot delete the replica directory {}", directory.display());
            }
        }
    }
}

/// Returns the address at which a replica's ports must be free. The firewall of the mesh closes them on all of the machine's.
fn claimed_address<'a>(node_config: &'a NodeConfig, id: &ReplicaId) -> &'a str {
    let is_member = node_config.mesh.as_ref().is_some_and(|mesh| mesh.members.contains_key(&id.service));
    match node_config.address.parse::<IpAddr>() {
        Ok(address) if !is_member || address.is_loopback() => &node_config.address,
        Ok(IpAddr::V6(_)) => "::",
        _ if is_member => "0.0.0.0",
        _ => &node_config.address,
    }
}

/// Returns the settings and the unit of a replica of `node_config`.
fn planned<'a>(node_config: &'a NodeConfig, id: &ReplicaId) -> Result<(&'a PlannedReplica, &'a Unit), StartError> {
    let planned = node_config.replicas.get(id).zip(node_config.unit(id));
    let (replica, unit) =
        planned.ok_or_else(|| StartError::permanent("the node config has no unit for the replica"))?;
    Ok((replica, &unit.unit))
}

/// Writes a run's launch spec, and deletes the records of the previous run.
fn write_spec(dirs: &ReplicaDir, spec: &LaunchSpec) -> Result<(), StartError> {
    let work = dirs.work();
    // Records contain environments, and those may contain secrets.
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&work);
    created.map_err(|error| StartError::retryable(format!("cannot create {}: {error}", work.display())))?;
    for record in [
        dirs.process(),
        dirs.stop(),
        dirs.exit(),
        dirs.start_error(),
        dirs.healthy(),
        dirs.fence(),
        dirs.ready(),
        dirs.outcome(),
    ] {
        record::delete(&record).map_err(StartError::retryable)?;
    }
    // A job must not run again because the machine lost the record of it.
    let durability = if spec.once { Durability::PowerLoss } else { Durability::ThisBoot };
    record::write(&dirs.run(), spec, durability).map_err(StartError::retryable)?;
    match spec.fence {
        Some(until) => extend_deadline(&dirs.fence(), until)
            .map_err(|error| StartError::retryable(format!("cannot write the fencing deadline: {error}"))),
        None => Ok(()),
    }
}
