//! To add a command or a fault, add a variant to [`Operation`] and to its list, and a function to one of these modules.

mod backups;
mod data;
mod faults;
mod maintenance;
mod next_release;
mod releases;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

pub use self::backups::BackupFault;
pub use self::next_release::build_next_release;
use crate::Scenario;
use crate::fleet::Fleet;

/// Something that an operator does, or a fault and its repair. Afterwards there are three servers again.
#[derive(Debug, Clone, Copy)]
pub enum Operation {
    /// Pushes a release.
    Release,
    /// Pushes a release that crashes at its start.
    CrashingRelease,
    /// Pushes a release that crashes after eight seconds.
    LateCrash,
    /// Pushes a release whose migration fails.
    FailingMigration,
    /// Pushes a release, and rolls it back at the git endpoint.
    Rollback,
    /// Pushes a release, undoes its rollout, and retries it.
    UndoAndRetry,
    /// Sets the number of web servers.
    Scale(usize),
    /// Changes a secret of the web servers.
    RotateSecret,
    /// Replaces the cluster's CA.
    RotateCa,
    /// Upgrades Icefield on all machines.
    Upgrade,
    /// Upgrades to the program of [`build_next_release`], rolls back, and upgrades again to use its new feature.
    UpgradeTo(&'static std::path::Path),
    /// Restores a backup of the cluster on an isolated machine.
    RestoreDrill,
    /// Loses the data of all servers, restores a fresh backup, and pushes a release.
    Restore,
    /// Backs up the database, and tests the backup.
    BackUpDatabase,
    /// Backs up the database, cuts its machine's power, and restores it on another. Then the machine returns.
    RestoreDatabase,
    /// Makes a backup or a restore fail until an alert reports it.
    BreakBackups(BackupFault),
    /// Moves the database to another machine.
    MoveDatabase,
    /// Moves the database, and then restores a backup of the cluster from before that.
    RestoreAfterMove,
    /// Pushes a release that renames the key of the database's volume.
    RenameVolume,
    /// Applies a file without the database's node, and then the right one.
    UndeclareDatabaseNode,
    /// Restarts the database while its directory is missing, and puts that back.
    HideVolumes,
    /// Suspends the agent of the database until an alert reports it.
    SuspendAgent,
    /// Stops the other two servers until an alert reports it.
    LoseQuorum(Target),
    /// Drains a node, and uncordons it.
    Drain(Target),
    /// Gives a machine another IP address.
    ChangeAddress(Target),
    /// Adds a machine, and then retires this one.
    Replace(Target),
    /// Retires a machine, removes Icefield from it, and installs it again under the same name.
    Reinstall(Target),
    /// Kills a server.
    KillServer(Target),
    /// Kills an agent and its replicas.
    KillNode(Target),
    /// Pulls a network cable until the node is lost.
    Unplug(Target),
    /// Cuts a machine's power until the node is lost; that of the database for more than 30 s.
    PowerCut(Target),
    /// Cuts the power of all machines, just after a push.
    Blackout,
    /// Fills a disk until the cluster reports it.
    FillDisk(Target),
    /// Blocks all writes to the leader's disk until the cluster works without it.
    StallLeaderDisk,
    /// Destroys a machine, and installs a new one. The database leaves it before.
    Destroy(Target),
}

/// A machine, by its role when the operation begins.
#[derive(Debug, Clone, Copy)]
pub enum Target {
    /// Its server is the leader.
    Leader,
    /// It runs PostgreSQL.
    Database,
    /// It is neither.
    Other,
}

impl Operation {
    /// Returns each operation once, except [`Self::BreakBackups`] and [`Self::UpgradeTo`]. The order and the targets follow from `seed`.
    pub fn shuffled(seed: u64) -> Vec<Self> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let replicas = rng.random_range(2..=5);
        let mut target = || *[Target::Leader, Target::Database, Target::Other].choose(&mut rng).unwrap();
        let mut all = vec![
            Self::Release,
            Self::CrashingRelease,
            Self::FailingMigration,
            Self::Rollback,
            Self::UndoAndRetry,
            Self::Scale(replicas),
            Self::RotateSecret,
            Self::RotateCa,
            Self::Upgrade,
            Self::RestoreDrill,
            Self::Restore,
            Self::MoveDatabase,
            Self::Drain(target()),
            Self::ChangeAddress(target()),
            Self::Replace(target()),
            Self::Reinstall(target()),
            Self::KillServer(target()),
            Self::KillNode(target()),
            Self::Unplug(target()),
            Self::PowerCut(target()),
            Self::Blackout,
            Self::FillDisk(target()),
            Self::Destroy(target()),
            Self::LateCrash,
            Self::RestoreAfterMove,
            Self::RenameVolume,
            Self::UndeclareDatabaseNode,
            Self::HideVolumes,
            Self::SuspendAgent,
            Self::StallLeaderDisk,
            Self::LoseQuorum(target()),
            Self::BackUpDatabase,
            Self::RestoreDatabase,
        ];
        all.shuffle(&mut rng);
        all
    }

    pub(crate) fn perform(self, scenario: &mut Scenario) -> Expected {
        let roles = Roles::of(&scenario.fleet);
        match self {
            Self::Release => releases::release(scenario),
            Self::CrashingRelease => releases::crashing_release(scenario),
            Self::LateCrash => releases::late_crash(scenario),
            Self::FailingMigration => releases::failing_migration(scenario),
            Self::Rollback => releases::rollback(scenario),
            Self::UndoAndRetry => releases::undo_and_retry(scenario),
            Self::Scale(replicas) => releases::scale(scenario, replicas),
            Self::RotateSecret => releases::rotate_secret(scenario),
            Self::RotateCa => maintenance::rotate_ca(&scenario.fleet),
            Self::Upgrade => maintenance::upgrade(&scenario.fleet),
            Self::UpgradeTo(next) => next_release::upgrade(scenario, next),
            Self::RestoreDrill => maintenance::restore_drill(&scenario.fleet),
            Self::Restore => maintenance::restore(scenario),
            Self::BackUpDatabase => backups::back_up(&scenario.fleet),
            Self::RestoreDatabase => backups::restore_database(scenario, roles.pick(Target::Database)),
            Self::BreakBackups(fault) => backups::inject(scenario, fault, roles.pick(Target::Database)),
            Self::MoveDatabase => maintenance::move_database(&scenario.fleet, roles.pick(Target::Database)),
            Self::RestoreAfterMove => data::restore_after_move(scenario, roles.pick(Target::Database)),
            Self::RenameVolume => data::rename_volume(scenario),
            Self::UndeclareDatabaseNode => data::undeclare_node(scenario, roles.pick(Target::Database)),
            Self::HideVolumes => data::hide_volumes(scenario, roles.pick(Target::Database)),
            Self::SuspendAgent => faults::suspend_agent(scenario, roles.pick(Target::Database)),
            Self::LoseQuorum(target) => faults::lose_quorum(scenario, roles.pick(target)),
            Self::Drain(target) => maintenance::drain(&scenario.fleet, roles.pick(target)),
            Self::ChangeAddress(target) => maintenance::change_address(scenario, roles.pick(target)),
            Self::Replace(target) => maintenance::replace(scenario, roles.pick(target)),
            Self::Reinstall(target) => maintenance::reinstall(scenario, roles.pick(target)),
            Self::KillServer(target) => faults::kill_server(&scenario.fleet, roles.pick(target)),
            Self::KillNode(target) => faults::kill_node(&scenario.fleet, roles.pick(target)),
            Self::Unplug(target) => faults::unplug(scenario, roles.pick(target)),
            Self::PowerCut(target) => faults::power_cut(scenario, roles.pick(target)),
            Self::Blackout => faults::blackout(scenario),
            Self::FillDisk(target) => faults::fill_disk(&scenario.fleet, roles.pick(target)),
            Self::StallLeaderDisk => faults::stall_disk(scenario, roles.pick(Target::Leader)),
            Self::Destroy(target) => faults::destroy(scenario, roles.pick(target)),
        }
    }
}

/// The names of the machines for each [`Target`].
struct Roles {
    leader: String,
    database: String,
    other: String,
}

impl Roles {
    fn of(fleet: &Fleet) -> Self {
        let status = fleet.status();
        let database = status.service("shop/db").unwrap().replicas[0].node.clone().unwrap();
        let leader = status.leader.unwrap();
        let other = fleet.machines.keys().find(|name| ![&leader, &database].contains(name)).unwrap().clone();
        Self { leader, database, other }
    }

    fn pick(&self, target: Target) -> Victim<'_> {
        let name = match target {
            Target::Leader => &self.leader,
            Target::Database => &self.database,
            Target::Other => &self.other,
        };
        let victim = Victim { name, is_leader: *name == self.leader, has_database: *name == self.database };
        eprintln!("  {victim:?}");
        victim
    }
}

/// The machine that an operation acts on.
#[derive(Debug, Clone, Copy)]
struct Victim<'a> {
    name: &'a str,
    is_leader: bool,
    has_database: bool,
}

impl Victim<'_> {
    /// Returns the disruption if its replicas stop in an orderly way.
    fn planned_disruption(self) -> Disruption {
        if self.has_database { Disruption::Writes } else { Disruption::None }
    }
}

/// The allowed and the required effects of an operation.
pub(crate) struct Expected {
    pub(crate) disruption: Disruption,
    pub(crate) event: Option<ExpectedEvent>,
}

/// The requests that may fail.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Disruption {
    None,
    /// The only replica of the database stops.
    Writes,
    /// Replicas vanish before the cluster can know.
    AllRequests,
}

#[derive(Debug)]
pub(crate) struct ExpectedEvent {
    pub(crate) kind: &'static str,
    /// A prefix.
    pub(crate) subject: String,
}

impl Disruption {
    fn with_event(self, kind: &'static str, subject: &str) -> Expected {
        Expected { disruption: self, event: Some(ExpectedEvent { kind, subject: subject.to_owned() }) }
    }

    fn with_node_event(self, victim: Victim<'_>) -> Expected {
        self.with_event("node", &format!("node {}", victim.name))
    }

    fn without_event(self) -> Expected {
        Expected { disruption: self, event: None }
    }
}
