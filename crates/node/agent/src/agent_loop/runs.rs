use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use icefield_agent_core::{CheckKind, CheckResult, NodeState};
use icefield_api::{TraceParent, UnitFailures};
use icefield_plan::{NodeConfig, ReplicaId};
use icefield_runtime::StartError;
use icefield_runtime::data::ReplicaDir;
use icefield_runtime::driver::{container_listeners, driver_of};
use icefield_runtime::launch::{LaunchSpec, renew_private_tmp};
use icefield_runtime::process::Process;
use icefield_runtime::time::{Uptime, unix_time};
use icefield_spec::{Health, Millis, Name, NixosContainer, Probe};
use tokio::task::spawn_blocking;

use super::{AgentEvent, HealthCheckEvent, Tasks};
use crate::AgentConfig;
use crate::backups::capture::{Activity, VolumeGate};
use crate::files::TemplateRevision;
use crate::probe::{CheckedReplica, run_check};
use crate::replica::{
    Run, RunEvent, RunParameters, RunWatch, TaggedRunEvent, Teams, await_ready, launch, wait_for_exit,
};
use crate::volumes::{LeaseTerm, Mounter, VolumeClaim, chown_directories};

/// The current or last run (one start of the process, until its exit) of each replica.
pub(super) struct Runs {
    runs: BTreeMap<ReplicaId, Run>,
    last_number: u64,
    /// The fencing deadline of singletons.
    deadline: Uptime,
    lease: LeaseTerm,
    mounter: Mounter,
    gate: VolumeGate,
    /// See [`AgentConfig::shim_command`].
    shim: Vec<OsString>,
    /// The node's CA bundle, in PEM format.
    authorities: Arc<Path>,
}

impl Runs {
    pub(super) fn new(config: &AgentConfig, gate: VolumeGate) -> Self {
        Self {
            runs: BTreeMap::new(),
            last_number: 0,
            deadline: Uptime::START,
            lease: LeaseTerm::default(),
            mounter: Mounter::new(config.base_env.get("PATH").map_or("", String::as_str)),
            gate,
            shim: config.shim_command.clone(),
            authorities: authorities(config).into(),
        }
    }

    pub(super) fn get(&self, id: &ReplicaId) -> Option<&Run> {
        self.runs.get(id)
    }

    /// Returns the replica's run if its ID is `number`.
    pub(super) fn get_by_run_id(&mut self, id: &ReplicaId, number: u64) -> Option<&mut Run> {
        self.runs.get_mut(id).filter(|run| run.spec.run == number)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ReplicaId, &Run)> {
        self.runs.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&ReplicaId, &mut Run)> {
        self.runs.iter_mut()
    }

    pub(super) fn remove(&mut self, id: &ReplicaId) -> Option<Run> {
        self.runs.remove(id)
    }

    /// True if a running replica has `port`.
    pub(super) fn is_port_in_use(&self, port: u16) -> bool {
        self.ports().any(|used| used == port)
    }

    /// Returns the ports of the running replicas.
    pub(super) fn ports(&self) -> impl Iterator<Item = u16> {
        let running = self.runs.values().filter(|run| run.process.is_some());
        running.flat_map(|run| run.spec.incarnation.ports.values().copied())
    }

    /// Returns the replicas whose ports are still held by the old process of another replica, each with a status message.
    pub(super) fn waiting_for_ports(&self, node_config: &NodeConfig) -> BTreeMap<ReplicaId, String> {
        let mut holders: BTreeMap<u16, &ReplicaId> = BTreeMap::new();
        for (id, run) in self.runs.iter().filter(|(_, run)| run.process.is_some()) {
            let planned = node_config.replicas.get(id);
            for port in run.spec.incarnation.ports.values() {
                if !planned.is_some_and(|planned| planned.ports.values().any(|kept| kept == port)) {
                    holders.insert(*port, id);
                }
            }
        }
        let waiting = node_config.replicas.iter().filter_map(|(id, replica)| {
            let (port, holder) = replica.ports.values().find_map(|port| holders.get_key_value(port))?;
            let holder = name_for(id, holder);
            Some((id.clone(), format!("waiting for port {port}, until {holder} has stopped")))
        });
        waiting.collect()
    }

    /// Returns the new replicas of teams whose terminating replicas hold more memory than `node_config` gives the team, each with the reason
    /// to wait. The leader has already released their quota, so a tenant could pile them up.
    pub(super) fn waiting_for_termination(
        &self,
        node_config: &NodeConfig,
        teams: &Teams,
    ) -> BTreeMap<ReplicaId, String> {
        const SLOW_SHUTDOWN: Millis = Millis::new(15_000);
        let is_running = |id| self.runs.get(id).is_some_and(|run| run.process.is_some());
        let mut excess = BTreeMap::<String, i128>::new();
        for (id, run) in self.runs.iter().filter(|(id, _)| is_running(*id) && !node_config.replicas.contains_key(id)) {
            if let Some(team) = teams.of(&id.service)
                && run.spec.drain.max(run.spec.stop_grace) > SLOW_SHUTDOWN
            {
                *excess.entry(team).or_default() += i128::from(run.spec.memory.get());
            }
        }
        for id in node_config.replicas.keys() {
            if let Some(excess) = teams.of(&id.service).and_then(|team| excess.get_mut(&team)) {
                *excess -= node_config.unit(id).map_or(0, |planned| i128::from(planned.unit.memory.get()));
            }
        }
        let has_excess =
            |id: &ReplicaId| teams.of(&id.service).and_then(|team| excess.get(&team)).is_some_and(|bytes| *bytes > 0);
        let waiting = node_config.replicas.keys().filter(|id| has_excess(id) && !is_running(*id));
        waiting
            .map(|id| {
                (id.clone(), "waiting for the team's terminating replicas on this node to free their memory".into())
            })
            .collect()
    }

    /// Returns the executables and working directories of all runs.
    pub(super) fn paths_in_use(&self) -> impl Iterator<Item = &Path> + Clone {
        let programs = self.runs.values().map(|run| &run.spec.program);
        programs.flat_map(|program| [program.program.as_path(), program.directory.as_path()])
    }

    /// Adds a run of a replica, and returns the previous one.
    pub(super) fn insert(&mut self, id: ReplicaId, run: Run) -> Option<Run> {
        self.last_number = self.last_number.max(run.spec.run);
        self.runs.insert(id, run)
    }

    /// Waits for an adopted run to exit, and reports it.
    pub(super) fn wait_for_exit(&self, run: &Run, process: Process, mut watch: RunWatch, tasks: &mut Tasks) {
        let spec = Arc::clone(&run.spec);
        let dirs = run.dirs.clone();
        let mounter = self.mounter.clone();
        tasks.spawn(async move {
            let (outcome, exit) = wait_for_exit(&dirs, &spec, &process, &mut watch).await;
            release(&mounter, &spec, dirs).await;
            event(&spec, RunEvent::Exited(outcome, exit))
        });
    }

    /// Continues a run whose container or virtual machine was not ready yet when a previous agent exited.
    pub(super) fn resume_sandbox(&self, run: &Run, process: Process, watch: RunWatch, tasks: &mut Tasks) {
        let spec = Arc::clone(&run.spec);
        let dirs = run.dirs.clone();
        self.follow(run, async move { await_ready(&dirs, &spec, process, watch).await }, tasks);
    }

    /// Cleans up after a run that has exited.
    pub(super) async fn release(&self, run: &Run) {
        release(&self.mounter, &run.spec, run.dirs.clone()).await;
    }

    /// Returns the parameters of a new run.
    pub(super) fn next_parameters(&mut self, restarts: u32, failures: u32, span: Option<TraceParent>) -> RunParameters {
        // Run numbers are timestamps, so they stay unique across agent restarts even if the records are lost.
        self.last_number = unix_time().millis().max(self.last_number + 1);
        RunParameters { run: self.last_number, restarts, failures, deadline: self.deadline, span }
    }

    /// Starts a run that was prepared. `template_revision` is the revision of the templates and data that its files were rendered from.
    pub(super) fn start(
        &mut self,
        node_config: &NodeConfig,
        spec: LaunchSpec,
        dirs: ReplicaDir,
        template_revision: Option<TemplateRevision>,
        tasks: &mut Tasks,
    ) {
        let spec = Arc::new(spec);
        let mut run = Run::new(Arc::clone(&spec), dirs.clone());
        run.start_with(template_revision);
        let mounter = self.mounter.clone();
        let shim = self.shim.clone();
        let id = spec.replica.clone();
        let claim = VolumeClaim {
            workload: format!("{}/{}", node_config.cluster, id.service),
            node: node_config.node.clone(),
            lease: self.lease.clone(),
        };
        let permit = self.gate.enter_for(&spec, Activity::Start);
        let started = async move {
            let _permit = permit.await;
            mounter.mount(&spec.mounts, &claim).await.map_err(StartError::retryable)?;
            chown_directories(&spec).await.map_err(StartError::retryable)?;
            let directory = dirs.clone();
            let has_tmp = spec.exec_context.private_tmp;
            let renewed = spawn_blocking(move || renew_private_tmp(&directory, has_tmp)).await;
            renewed
                .map_err(io::Error::other)
                .flatten()
                .map_err(|error| StartError::retryable(format!("cannot empty the replica's private /tmp: {error}")))?;
            launch(&dirs, &spec, &shim).await
        };
        self.follow(&run, started, tasks);
        self.insert(id, run);
    }

    /// Reports the result of a run's start, and later its exit.
    fn follow(
        &self,
        run: &Run,
        started: impl Future<Output = Result<(Process, RunWatch), StartError>> + Send + 'static,
        tasks: &mut Tasks,
    ) {
        let spec = Arc::clone(&run.spec);
        let dirs = run.dirs.clone();
        let mounter = self.mounter.clone();
        let events = tasks.outbox(|event| event);
        tasks.spawn(async move {
            let last = match started.await {
                Ok((process, mut watch)) => {
                    events.send(event(&spec, RunEvent::Started(process.clone())));
                    let (outcome, exit) = wait_for_exit(&dirs, &spec, &process, &mut watch).await;
                    RunEvent::Exited(outcome, exit)
                }
                Err(error) => RunEvent::NotStarted(error),
            };
            release(&mounter, &spec, dirs).await;
            event(&spec, last)
        });
    }

    #[tracing::instrument(name = "stop_replica", skip_all, fields(replica = %id))]
    pub(super) fn terminate(&self, id: &ReplicaId) {
        if let Some(run) = self.runs.get(id) {
            tracing::info!(replica = %id, "stopping");
            run.terminate();
        }
    }

    #[tracing::instrument(name = "kill_replica", skip_all, fields(replica = %id))]
    pub(super) fn kill(&mut self, id: &ReplicaId) {
        if let Some(run) = self.runs.get_mut(id) {
            tracing::warn!(replica = %id, "grace period expired; sending SIGKILL");
            run.kill();
        }
    }

    /// Starts a health check of a replica, which `is_healthy` so far.
    pub(super) fn check_health(
        &self,
        id: &ReplicaId,
        kind: CheckKind,
        health: Health,
        routed: Option<Name>,
        is_healthy: bool,
        tasks: &mut Tasks,
    ) {
        let Some(run) = self.runs.get(id) else { return };
        let spec = &run.spec;
        let mut replica = CheckedReplica::new(Arc::clone(spec), Arc::clone(&self.authorities));
        let mut secrets = None;
        let is_nixos = spec.sandbox.as_ref().is_some_and(|sandbox| sandbox.driver == "nixos");
        let checks_units = is_nixos && kind == CheckKind::Readiness;
        if checks_units || matches!(health.probe, Probe::Exec { .. }) {
            // A previous agent may have started the process, so its secrets are read from its environment.
            secrets = spec.secret.as_ref().map(|secret| secret.names.clone()).zip(run.process.clone());
            let with = |role: &str| [&self.shim[..], &[role.into(), run.dirs.root().into()]].concat();
            replica.shim = with("check");
            replica.enter = spec.sandbox.as_ref().map(|_| with("command"));
        }
        let id = id.clone();
        let mut unit_failures = run.unit_failures.clone();
        let ports = spec.sandbox_tcp_ports();
        let inspected = (kind == CheckKind::Readiness && !ports.is_empty() && !is_nixos).then(|| run.dirs.clone());
        let host_process = run.process.clone().filter(|_| spec.sandbox.is_none() && !is_healthy);
        let host_listeners = Arc::clone(&run.host_listeners);
        let permit = self.gate.enter_for(spec, Activity::Check);
        tasks.spawn(async move {
            let _permit = permit.await;
            if let Some((names, process)) = secrets {
                // After a panic, the check runs without them and reports its own failure.
                replica.secrets = spawn_blocking(move || process.variables(&names)).await.unwrap_or_default();
            }
            let mut result = CheckResult::Passed;
            if checks_units {
                match check_units(&replica).await {
                    Ok(failures) => unit_failures = failures,
                    // Once it has booted, only its own checks decide about traffic.
                    Err(_) if is_healthy => {}
                    Err(reason) => result = CheckResult::Failed(reason),
                }
            }
            if result == CheckResult::Passed {
                let is_default = checks_units && health == *NixosContainer::unit_check();
                result = if is_default { check_ports(&replica).await } else { run_check(&health, &replica).await };
            }
            // The check of an image or a user may pass while nothing listens where the route leads.
            if let Some(port) = routed.filter(|_| !is_healthy && result == CheckResult::Passed) {
                result = run_check(&Health::new(Probe::Tcp { port }), &replica).await;
            }
            // A failed unit explains more than the closed port that follows from it.
            if let (true, Some(units), CheckResult::Failed(reason)) = (checks_units, &unit_failures, &mut result) {
                *reason = format!("{units}; {reason}");
            }
            let mut has_no_listener = false;
            if let (Some(dirs), CheckResult::Failed(reason)) = (inspected, &mut result)
                && let Ok(Some(listeners)) = spawn_blocking(move || container_listeners(&dirs)).await
            {
                has_no_listener = listeners.is_empty();
                explain_listeners(reason, &listeners, &ports);
            }
            if let (Some(process), Some(port), CheckResult::Failed(reason)) =
                (host_process, health.probe.port(), &mut result)
            {
                host_listeners.explain(reason, process, &replica.spec, port).await;
            }
            AgentEvent::HealthChecked(HealthCheckEvent {
                has_no_listener,
                id,
                run: replica.spec.run,
                kind,
                result,
                health,
                unit_failures,
            })
        });
    }

    /// Extends the fencing deadline of singletons to `until`.
    pub(super) fn extend_deadline(&mut self, until: Uptime) {
        if until <= self.deadline {
            return;
        }
        self.deadline = until;
        self.lease.extend(until);
        for run in self.runs.values() {
            run.extend_deadline(until);
        }
    }

    /// Persists which replicas are healthy, so that this survives an agent restart.
    pub(super) fn mark_health(&mut self, state: &NodeState) {
        for (id, run) in &mut self.runs {
            if run.process.is_some() {
                run.mark_health(state.is_healthy(id));
            }
        }
    }
}

/// Returns the node's CA bundle: the one configured for binary caches, or else the system's.
pub(super) fn authorities(config: &AgentConfig) -> &Path {
    let usual = Path::new("/etc/ssl/certs/ca-certificates.crt");
    config.exchange.as_ref().map_or(usual, |exchange| &exchange.authorities)
}

fn event(spec: &LaunchSpec, event: RunEvent) -> AgentEvent {
    AgentEvent::Run(TaggedRunEvent { id: spec.replica.clone(), run: spec.run, event })
}

/// Has the driver clean up after a run, and unmounts its volumes. A failure is only logged: the replica has exited anyway, and its next run
/// deals with the mount that is left.
async fn release(mounter: &Mounter, spec: &Arc<LaunchSpec>, dirs: ReplicaDir) {
    if spec.sandbox.is_some() {
        let spec = Arc::clone(spec);
        if let Err(error) = spawn_blocking(move || driver_of(&spec).clean_up(&spec, &dirs)).await {
            tracing::error!(%error, "cannot clean up after a replica; this is a bug in Icefield");
        }
    }
    for error in mounter.unmount(&spec.mounts).await {
        tracing::warn!(replica = %spec.replica, "{error}");
    }
}

/// Returns the units of a NixOS container that do not work, or an error if it has not booted. `nix/container-init.sh` has the command.
async fn check_units(replica: &CheckedReplica) -> Result<Option<Box<UnitFailures>>, String> {
    let CheckResult::Failed(output) = run_check(NixosContainer::unit_check(), replica).await else { return Ok(None) };
    if let Some((failed, restarting)) =
        output.split_once("failed=").and_then(|(_, lists)| lists.split_once(";restarting="))
    {
        return Ok(Some(Box::new(UnitFailures { failed: failed.into(), restarting: restarting.into() })));
    }
    // Until the container has booted, the output is one of many errors of Podman.
    Err(output
        .find("systemd is ")
        .map_or("systemd is booting, or does not respond", |start| &output[start..])
        .to_owned())
}

/// Checks that all TCP ports accept connections. Many NixOS modules listen only on localhost by default.
async fn check_ports(replica: &CheckedReplica) -> CheckResult {
    for (port, _) in replica.spec.tcp_ports() {
        if let CheckResult::Failed(reason) = run_check(&Health::new(Probe::Tcp { port: port.clone() }), replica).await {
            return CheckResult::Failed(format!("port {port}: {reason}"));
        }
    }
    CheckResult::Passed
}

/// Adds the addresses on which a container listens to the `reason` of a failed check, if that is not on all of its declared `ports`.
fn explain_listeners(reason: &mut String, listeners: &BTreeSet<SocketAddr>, ports: &[u16]) {
    const MAX_LISTED: usize = 4;
    let is_open = |port: &u16| listeners.iter().any(|address| address.port() == *port && !address.ip().is_loopback());
    if let Some(closed) = ports.iter().find(|port| !is_open(port)).filter(|_| !listeners.is_empty()) {
        let listed: Vec<String> = listeners.iter().take(MAX_LISTED).map(SocketAddr::to_string).collect();
        *reason = format!("it listens on {}, but not on 0.0.0.0:{closed}; {reason}", listed.join(", "));
    }
}

/// Names `other` in the status of `reader`, whose team must not learn the names in other namespaces.
pub(super) fn name_for(reader: &ReplicaId, other: &ReplicaId) -> String {
    if reader.service.namespace() == other.service.namespace() { other.to_string() } else { "another replica".into() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn replicas_of_other_namespaces_are_not_named() {
        let named = |other: &str| super::name_for(&"shop/web/0".parse().unwrap(), &other.parse().unwrap());
        assert_eq!(["shop/db/0", "blog/db/0", "db/0"].map(named), ["shop/db/0", "another replica", "another replica"]);
    }
}
