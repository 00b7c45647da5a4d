use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_plan::{NodeConfig, ReplicaId};
use icefield_spec::{Run, Unit};
use tokio::time::{Instant, sleep};

use super::drop_in::{self, DropIn};
use super::manager::SystemctlError;
use crate::Account;
use crate::data::ReplicaDir;
use crate::launch::{Incarnation, ProgramSpec, SystemdConfig, SystemdManager, SystemdUnits};

/// The time for which a starting agent asks the manager. A switch to another NixOS system may restart both of them.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The systemd of this machine that runs replicas.
#[derive(Debug, Clone)]
pub struct Systemd {
    config: SystemdConfig,
    /// See `AgentConfig::shim_command`.
    shim: Vec<OsString>,
}

/// A replica that will run as units.
#[derive(Debug, Clone, Copy)]
pub struct UnitReplica<'a> {
    /// The configuration of its node.
    pub plan: &'a NodeConfig,
    /// The service and the index of the replica.
    pub id: &'a ReplicaId,
    /// The revision, ports and volumes that it starts with.
    pub incarnation: &'a Incarnation,
    /// The definition of the replica.
    pub unit: &'a Unit,
    /// The replica's directory.
    pub dirs: &'a ReplicaDir,
    /// The user that it runs as; `None` for the manager's user.
    pub account: Option<&'a Account>,
    /// The program that it executes, with its environment.
    pub program: &'a ProgramSpec,
    /// The file with its secret variables.
    pub secrets: Option<&'a Path>,
}

impl Systemd {
    /// Checks that the manager answers.
    ///
    /// # Errors
    /// It does not answer, or its directory for units cannot be created.
    pub async fn open(config: SystemdConfig, shim: Vec<OsString>) -> Result<Self, SystemdError> {
        let manager = match config.manager {
            SystemdManager::System => "system",
            SystemdManager::User => "user",
        };
        let begun = Instant::now();
        let version = loop {
            match config.version().await {
                Err(_) if begun.elapsed() < RESPONSE_TIMEOUT => sleep(RESPONSE_TIMEOUT / 20).await,
                answer => break answer.map_err(|source| SystemdError::NoResponse { manager, source })?,
            }
        };
        if let Err(source) = fs::create_dir_all(&config.unit_dir) {
            return Err(SystemdError::Directory { manager, directory: config.unit_dir, source });
        }
        tracing::info!(%version, manager, "services run under systemd");
        Ok(Self { config, shim })
    }

    /// True if systemd runs replicas of `unit` here.
    ///
    /// Some `nix(…)` services need a supervisor instead. It ends a singleton when the node's lease expires, even if the agent has
    /// ended by then. It records the result of a job, and it holds the lock of volumes on this node.
    pub fn runs(&self, unit: &Unit) -> bool {
        matches!(unit.run, Run::Nix { .. }) && !unit.once && !unit.is_singleton() && !unit.is_pinned()
    }

    /// Returns the units that make up a replica.
    pub fn build_spec(&self, replica: &UnitReplica<'_>) -> SystemdUnits {
        let UnitReplica { plan, id, incarnation, unit, dirs, account, program, secrets } = *replica;
        // systemd only accepts users that the machine lists, so the program is started through the shim, which becomes its user.
        // The shim also gives it its surroundings.
        let needs_shim = account.is_some() || !unit.process.is_default();
        let through = needs_shim.then(|| program.through_shim(&self.shim, dirs.root()));
        // Several nodes may share a manager, so the names contain the node's.
        let revision = incarnation.revision.short();
        let target = format!("icefield-{}-{}-{revision}.target", plan.node, id.file_name());
        let service = format!("icefield-{}-{}-{revision}@{}.service", plan.node, id.service.file_name(), id.index);
        let mark = format!("# Made by Icefield from the cluster \"{}\"; edits are undone.", plan.cluster);
        let drop_in = DropIn {
            mark: &mark,
            target: &target,
            program: through.as_ref().unwrap_or(program),
            unit,
            has_own_user: account.is_some(),
            secrets,
            log: &dirs.log(),
        };
        let files = BTreeMap::from([
            (service.clone(), drop_in::service(&mark, id)),
            (format!("{service}.d/50-icefield.conf"), drop_in.text()),
            (target.clone(), drop_in::target(&mark, id, &service)),
        ]);
        SystemdUnits { manager: self.config.clone(), target, service, files, secrets: secrets.map(Path::to_owned) }
    }
}

/// The reason why no service runs under systemd here.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SystemdError {
    #[error("no service runs under systemd here (--systemd {manager}): {source}")]
    NoResponse { manager: &'static str, source: SystemctlError },
    #[error("no service runs under systemd here (--systemd {manager}): cannot make {}: {source}", directory.display())]
    Directory { manager: &'static str, directory: PathBuf, source: io::Error },
}
