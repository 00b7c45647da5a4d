use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_nix::NixConfig;
use icefield_plan::{NodePlan, ReplicaId};
use icefield_spec::{Run, StorePath, Unit};
use tokio::time::{Instant, sleep};

use super::manager::SystemctlError;
use super::manifest::Manifest;
use super::order::UnitOrder;
use super::tree::{MachineAccounts, TreeInput, of_manifest, of_program};
use super::unit_user::UnitUser;
use super::{SystemdConfig, SystemdManager};
use crate::accounts::Account;
use crate::core::Incarnation;
use crate::data::ReplicaHome;
use crate::driver::{NotStarted, built_closure};
use crate::shim::ProgramOrder;

/// The time for which a starting agent asks the manager. A switch to another NixOS system may restart both of them.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The systemd of this machine that runs replicas.
#[derive(Debug, Clone)]
pub(crate) struct Systemd {
    config: SystemdConfig,
    nix: NixConfig,
    /// See [`crate::AgentConfig::shim_command`].
    shim: Vec<OsString>,
}

/// A replica that will run as units.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnitReplica<'a> {
    pub(crate) plan: &'a NodePlan,
    pub(crate) id: &'a ReplicaId,
    pub(crate) incarnation: &'a Incarnation,
    pub(crate) unit: &'a Unit,
    pub(crate) home: &'a ReplicaHome,
    /// The user that it runs as, unless a unit of its modules names another one; `None` for the manager's user.
    pub(crate) account: Option<&'a Account>,
    /// The program that it executes, with its environment.
    pub(crate) program: &'a ProgramOrder,
    /// The replica's own variables, without those that every program gets.
    pub(crate) variables: &'a BTreeMap<String, String>,
    /// The file with its secret variables.
    pub(crate) secrets: Option<&'a Path>,
}

impl Systemd {
    /// Checks that the manager answers.
    ///
    /// # Errors
    /// It does not answer, or its folder for units cannot be created.
    pub(crate) async fn open(config: SystemdConfig, nix: NixConfig, shim: Vec<OsString>) -> Result<Self, SystemdError> {
        let manager = match config.manager {
            SystemdManager::System => "system",
            SystemdManager::User => "user",
        };
        let begun = Instant::now();
        let version = loop {
            match config.version().await {
                Err(_) if begun.elapsed() < ANSWER_TIMEOUT => sleep(ANSWER_TIMEOUT / 20).await,
                answer => break answer.map_err(|source| SystemdError::NoAnswer { manager, source })?,
            }
        };
        if let Err(source) = fs::create_dir_all(&config.unit_dir) {
            return Err(SystemdError::Folder { manager, folder: config.unit_dir, source });
        }
        tracing::info!(%version, manager, "services run under systemd");
        Ok(Self { config, nix, shim })
    }

    /// True if systemd runs replicas of `unit` here.
    ///
    /// Some `nix(…)` services need a supervisor instead. It ends a singleton when the node's lease expires, even if the agent has
    /// ended by then. It records the result of a job, and it holds the lock of volumes on this node.
    pub(crate) fn runs(&self, unit: &Unit) -> bool {
        match unit.run {
            Run::Nixos { .. } => true,
            Run::Nix { .. } => !unit.once && !unit.is_singleton() && !unit.is_tied(),
            _ => false,
        }
    }

    /// Returns the units that make up a replica.
    pub(crate) fn order(&self, replica: &UnitReplica<'_>) -> Result<UnitOrder, NotStarted> {
        let UnitReplica { plan, id, incarnation, unit, home, account, program, variables, secrets } = *replica;
        let closure = built_closure(unit, &plan.system)?;
        let log = home.log();
        let input = TreeInput {
            manager: &self.config,
            cluster: &plan.cluster,
            node: &plan.node,
            id,
            revision: &incarnation.revision,
            unit,
            user: account.map(|account| UnitUser { account, ports: &incarnation.ports }),
            variables,
            secrets,
            log: &log,
        };
        if let Run::Nixos { .. } = unit.run {
            if unit.is_singleton() {
                return Err(NotStarted::for_good(
                    "a service of NixOS modules cannot be a singleton: nothing would end it when this node is cut off",
                ));
            }
            let mut order =
                of_manifest(&input, &self.manifest(closure)?, &machine_accounts(), |path| self.nix.physical(path))
                    .map_err(NotStarted::for_good)?;
            // systemd does not create paths that exist already, and the agent must not remove them.
            order.bound.retain(|path| path.symlink_metadata().is_err());
            return Ok(order);
        }
        // systemd only accepts users that the machine lists, so the program is started through the shim, which becomes its user.
        // The shim also gives it its surroundings.
        let needs_shim = account.is_some() || !unit.process.is_default();
        let through = needs_shim.then(|| program.through_shim(&self.shim, home.root()));
        Ok(of_program(&input, through.as_ref().unwrap_or(program)))
    }

    fn manifest(&self, closure: &StorePath) -> Result<Manifest, NotStarted> {
        let path = self.nix.physical(closure.as_str());
        let bytes = fs::read(&path).map_err(|error| NotStarted::for_now(format!("cannot read {path}: {error}")))?;
        serde_json::from_slice(&bytes).map_err(|error| {
            NotStarted::for_good(format!(
                "{path} does not list units as this agent knows it ({error}); `icefield apply FILE` builds it anew"
            ))
        })
    }
}

/// The reason why no service runs under systemd here.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SystemdError {
    #[error("no service runs under systemd here (--systemd {manager}): {source}")]
    NoAnswer { manager: &'static str, source: SystemctlError },
    #[error("no service runs under systemd here (--systemd {manager}): cannot make {}: {source}", folder.display())]
    Folder { manager: &'static str, folder: PathBuf, source: io::Error },
}

/// Returns the users and groups that the machine lists.
fn machine_accounts() -> MachineAccounts {
    let names = |file: &str| -> BTreeSet<String> {
        let text = fs::read_to_string(file).unwrap_or_default();
        text.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name.to_owned()).collect()
    };
    MachineAccounts { users: names("/etc/passwd"), groups: names("/etc/group") }
}
