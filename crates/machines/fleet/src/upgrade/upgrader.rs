//! Restarts a batch of machines with a new binary, and checks their health.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::{ClusterVersion, NodeState, ReplicaState, ReplicaStatus, Servers, Status};
use icefield_client::Client;
use icefield_command::client::NO_WAIT;
use icefield_command::{MessageKind, Reporter};
use icefield_provision::install::Program;
use icefield_spec::{Millis, Name, ReplicaIndex, ServiceName, Timestamp};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::UpgradeOptions;
use super::fleet::{Candidate, in_parallel};

/// The interval between health checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The extra time for this command's own steps, before a machine rolls back automatically.
const ROLLBACK_MARGIN: Duration = Duration::from_secs(120);

/// The reason why a machine's upgrade failed.
#[derive(Debug)]
pub(super) enum UpgradeFailure {
    /// A command failed on the machine.
    Shell(io::Error),
    /// The cluster reports the machine as unhealthy.
    Unhealthy(&'static str),
    /// Both the upgrade and the rollback failed.
    RollbackFailed(Box<[Self; 2]>),
}

impl std::fmt::Display for UpgradeFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Shell(error) => error.fmt(f),
            Self::Unhealthy(reason) => f.write_str(reason),
            Self::RollbackFailed(reasons) => write!(f, "{}; the rollback also failed: {}", reasons[0], reasons[1]),
        }
    }
}

type UpgradeResult = Result<(), UpgradeFailure>;

/// Upgrades batches of machines, with health checks and rollback.
pub(super) struct Upgrader<'a> {
    client: Client,
    program: &'a Program,
    healthy_for: Millis,
    deadline: Millis,
    /// The cached cluster status and its fetch time. All machines of a wave share it, because it is expensive for a large fleet.
    view: Mutex<Option<(Instant, Option<Arc<ClusterView>>)>>,
    runtime: &'a Runtime,
    reporter: &'a dyn Reporter,
}

/// A snapshot of the cluster's server and node status.
struct ClusterView {
    servers: Servers,
    status: Status,
}

/// The state of a node before its agent is restarted.
#[derive(Debug, Default)]
struct NodeBaseline {
    started: Option<Timestamp>,
    healthy: BTreeSet<(ServiceName, ReplicaIndex)>,
}

impl<'a> Upgrader<'a> {
    pub(super) fn new(
        client: &Client,
        runtime: &'a Runtime,
        program: &'a Program,
        options: &UpgradeOptions,
        reporter: &'a dyn Reporter,
    ) -> Self {
        let UpgradeOptions { healthy_for, deadline, .. } = *options;
        Self {
            client: client.clone().retry_for(POLL_INTERVAL * 3),
            program,
            healthy_for,
            deadline,
            view: Mutex::default(),
            runtime,
            reporter,
        }
    }

    /// Returns a view of the cluster requested after `since`; `None` if the cluster is unreachable.
    fn poll(&self, since: Instant) -> Option<Arc<ClusterView>> {
        let mut last = self.view.lock();
        if last.as_ref().is_none_or(|(asked, _)| *asked < since) {
            let asked = Instant::now();
            let view = self.runtime.block_on(async {
                let servers = self.client.members().await.ok()?;
                let status = self.client.status(None, NO_WAIT).await.ok()?;
                Some(Arc::new(ClusterView { servers, status }))
            });
            *last = Some((asked, view));
        }
        last.as_ref()?.1.clone()
    }

    /// Upgrades machines concurrently, and rolls back each one that fails.
    pub(super) fn upgrade(&self, machines: &[Candidate], cluster: ClusterVersion) -> Vec<UpgradeResult> {
        let limit =
            self.deadline.duration().saturating_add(self.healthy_for.duration()).saturating_add(ROLLBACK_MARGIN);
        let verdicts = in_parallel(machines, |machine| {
            let replacement = &machine.replacement;
            replacement.stage(self.program, cluster).map_err(UpgradeFailure::Shell)?;
            let confirm = |()| replacement.confirm().map_err(UpgradeFailure::Shell);
            match self.restart(machine, true, || replacement.switch(limit)).and_then(confirm) {
                Ok(()) => Ok(()),
                Err(failure) => Err(match self.roll_back_one(machine) {
                    Ok(()) => failure,
                    Err(second) => UpgradeFailure::RollbackFailed(Box::new([failure, second])),
                }),
            }
        });
        for (machine, _) in machines.iter().zip(&verdicts).filter(|(_, verdict)| verdict.is_ok()) {
            self.reporter.report(MessageKind::Success, &format!("{} is upgraded", machine.name));
        }
        verdicts
    }

    /// Rolls upgraded machines back concurrently.
    pub(super) fn roll_back(&self, machines: &[Candidate]) -> Vec<UpgradeResult> {
        in_parallel(machines, |machine| self.roll_back_one(machine))
    }

    fn roll_back_one(&self, machine: &Candidate) -> UpgradeResult {
        self.restart(machine, false, || machine.replacement.roll_back())?;
        self.reporter.report(MessageKind::RolledBack, &format!("{} is rolled back", machine.name));
        Ok(())
    }

    /// Restarts a machine's units with `change`, and waits until they have been healthy for long enough. With `is_strict`, the node's
    /// replicas must stay healthy too.
    fn restart(&self, machine: &Candidate, is_strict: bool, change: impl FnOnce() -> io::Result<()>) -> UpgradeResult {
        let mut before = self
            .poll(Instant::now())
            .zip(machine.node.as_ref())
            .map(|(view, node)| view.before(node))
            .unwrap_or_default();
        if !is_strict {
            before.healthy.clear();
        }
        change().map_err(UpgradeFailure::Shell)?;
        let processes = || machine.replacement.processes().map_err(UpgradeFailure::Shell);
        let first = processes()?;
        // The cluster does not notice a process that crashes and restarts within a second.
        let check = || match first.is_some() && processes()? == first {
            true => Ok(()),
            false => Err(UpgradeFailure::Unhealthy(
                "its icefield process exited; see `journalctl -u 'icefield-*'` on that machine",
            )),
        };
        let began = Instant::now();
        let mut healthy_since = None;
        for round in 1_u64.. {
            let since = Instant::now();
            std::thread::sleep(POLL_INTERVAL);
            match self
                .poll(since)
                .map_or(Some("the cluster is unreachable"), |view| view.health_problem(machine, &before))
            {
                Some(reason) if began.elapsed() > self.deadline.duration() => {
                    return Err(UpgradeFailure::Unhealthy(reason));
                }
                // Fail fast on a broken binary, so that the old one is restored before the node is marked lost.
                Some(_) if round % 3 == 0 => check().map(|()| healthy_since = None)?,
                Some(_) => healthy_since = None,
                None if healthy_since.get_or_insert_with(Instant::now).elapsed() >= self.healthy_for.duration() => {
                    break;
                }
                None => {}
            }
        }
        check()
    }
}

impl ClusterView {
    fn before(&self, name: &Name) -> NodeBaseline {
        let started = self.status.nodes.iter().find(|node| node.name == *name).and_then(|node| node.started);
        let is_healthy_here =
            |replica: &ReplicaStatus| replica.node.as_ref() == Some(name) && replica.state == ReplicaState::Healthy;
        let healthy = self.replicas().filter(|(_, replica)| is_healthy_here(replica));
        NodeBaseline { started, healthy: healthy.map(|(service, replica)| (service.clone(), replica.index)).collect() }
    }

    fn replicas(&self) -> impl Iterator<Item = (&ServiceName, &ReplicaStatus)> {
        self.status.services.iter().flat_map(|service| service.replicas.iter().map(|replica| (&service.name, replica)))
    }

    /// Returns why a machine is unhealthy; `None` if it is healthy.
    fn health_problem(
        &self,
        machine: &Candidate,
        NodeBaseline { started, healthy }: &NodeBaseline,
    ) -> Option<&'static str> {
        if let Some(name) = &machine.server
            && !self.servers.servers.iter().any(|server| server.name == *name && server.reachable)
        {
            return Some("its server is unreachable");
        }
        let name = machine.node.as_ref()?;
        let node = self.status.nodes.iter().find(|node| node.name == *name);
        if node
            .is_none_or(|node| node.started == *started || matches!(node.state, NodeState::Lost | NodeState::Suspect))
        {
            return Some("its agent is not reporting");
        }
        // If the restart is slow, replicas move to other nodes and stay there.
        let mut own =
            self.replicas().filter(|(service, replica)| healthy.contains(&((*service).clone(), replica.index)));
        own.any(|(_, replica)| replica.state != ReplicaState::Healthy).then_some("its replicas are no longer healthy")
    }
}
