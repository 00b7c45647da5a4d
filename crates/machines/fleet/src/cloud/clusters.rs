//! The clusters that cloud machines join: Icefield and Kubernetes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use icefield_api::{DrainOutcome, DrainReport, NodeAction, NodeState, NodeStatus, PoolLimit, SecretRequest};
use icefield_client::Client;
use icefield_command::client::{Connector, NO_WAIT};
use icefield_command::environment::runtime;
use icefield_command::{CommandError, Reporter};
use icefield_infra::{MachineAddress, Role};
use icefield_provision::kubernetes::{Kubectl, KubernetesCa};
use icefield_provision::seed::Seed;
use icefield_spec::{Millis, Name};
use tokio::runtime::Runtime;

use super::{Project, names};
use crate::join::{TokenHolder, create_token};
use crate::known_cluster::KnownCluster;
use crate::kubernetes::KubernetesSeeder;

/// The maximum number of machines that can join before the cluster declares them. Each needs its own token, and tokens are limited.
const MAX_UNDECLARED: usize = 100;
/// The time allowed for creating one state's machines before their join tokens expire.
const CREATE_TIMEOUT: Millis = Millis::new(2 * 3_600_000);
/// The time that a replica may stay unschedulable before a drain is aborted.
const STUCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A machine's cluster membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    /// The cluster has no member of this name.
    Absent,
    /// The machine is a member, but unreachable.
    Lost,
    /// The machine is a reachable cluster member.
    Serving,
    /// The machine's cluster is unreachable.
    Unknown,
}

/// The membership of machines, by node name.
pub type MemberStates = BTreeMap<Name, MemberState>;

/// Drains, seeds and awaits machines in their clusters.
pub struct Clusters<'a> {
    project: &'a Project<'a>,
    cluster: &'a dyn Connector,
    runtime: Runtime,
    kubeconfig: Option<&'a Path>,
    pub(super) reporter: &'a dyn Reporter,
}

impl<'a> Clusters<'a> {
    /// Connects lazily. `kubeconfig` is for a Kubernetes cluster that the project does not declare.
    pub fn new(
        cluster: &'a dyn Connector,
        project: &'a Project<'a>,
        kubeconfig: Option<&'a Path>,
        reporter: &'a dyn Reporter,
    ) -> Result<Self, CommandError> {
        Ok(Self { project, cluster, runtime: runtime()?, kubeconfig, reporter })
    }

    /// Returns the client of the file's cluster. Machines of one cluster must never be drained in another one.
    fn client(&self) -> Result<Client, CommandError> {
        let client = self.cluster.connect()?.ok_or_else(|| {
            CommandError::new("there is no cluster for the machines to join")
                .hint("create one with `icefield install --on ssh://root@HOST --new-cluster`, or log in with `icefield login URL`")
        })?;
        self.runtime.block_on(KnownCluster::identify(&client, &self.project.directory))?;
        let own = &self.project.spec.cluster;
        match self.runtime.block_on(client.spec())? {
            Some(spec) if spec.cluster != *own => Err(CommandError::new(format!(
                "the file is for cluster {own}, but the server belongs to cluster {}",
                spec.cluster
            ))),
            _ => Ok(client),
        }
    }

    fn nodes(&self, client: &Client) -> Result<BTreeMap<Name, NodeStatus>, CommandError> {
        let nodes = self.runtime.block_on(client.status(None, NO_WAIT))?.nodes;
        Ok(nodes.into_iter().map(|node| (node.name.clone(), node)).collect())
    }

    /// Returns a kubectl for a machine's Kubernetes cluster, if one is available.
    fn kubectl(&self, machine: &MachineAddress) -> Option<Kubectl> {
        use icefield_infra::KubernetesRole::Worker;
        let own = self.project.directory.join("kubernetes").join(KubernetesCa::KUBECONFIG);
        let pool = self.project.infrastructure.kubernetes.get(&machine.pool);
        let given = self.kubeconfig.map(Path::to_path_buf);
        let kubeconfig = match pool.map(|pool| &pool.role) {
            Some(Worker { credentials: Some(_), .. }) => given,
            Some(_) => own.exists().then_some(own).or(given),
            None => given.or(own.exists().then_some(own)),
        };
        kubeconfig.map(|kubeconfig| Kubectl { kubeconfig })
    }

    /// Queries the membership of machines. An unreachable Kubernetes is not an error: its control plane may not exist yet.
    pub fn member_states(&self, machines: &[&MachineAddress]) -> Result<MemberStates, CommandError> {
        let has_nodes = machines.iter().any(|machine| machine.role == Role::Node);
        let nodes = if has_nodes { self.nodes(&self.client()?)? } else { BTreeMap::new() };
        let mut of_kubernetes = BTreeMap::new();
        let member_state = |machine: &&MachineAddress| {
            let member_state = if machine.role == Role::Node {
                match nodes.get(&machine.node).filter(|node| node.enrolled).map(|node| node.state) {
                    None => MemberState::Absent,
                    Some(NodeState::Lost | NodeState::Joining) => MemberState::Lost,
                    Some(_) => MemberState::Serving,
                }
            } else {
                let known = self.kubectl(machine).and_then(|kubectl| {
                    let all = of_kubernetes.entry(kubectl.kubeconfig.clone()).or_insert_with(|| kubectl.nodes().ok());
                    all.as_ref().map(|all| all.get(machine.node.as_str()).copied())
                });
                match known {
                    None => MemberState::Unknown,
                    Some(None) => MemberState::Absent,
                    Some(Some(false)) => MemberState::Lost,
                    Some(Some(true)) => MemberState::Serving,
                }
            };
            (machine.node.clone(), member_state)
        };
        Ok(machines.iter().map(member_state).collect())
    }

    /// Fails if the machines could not get their seeds, or the outputs could not be stored.
    pub(super) fn check_seeds(&self, machines: &[&MachineAddress]) -> Result<(), CommandError> {
        let own = of_role(machines, Role::Node);
        if own.is_empty() && self.project.infrastructure.outputs.is_empty() {
            return Ok(());
        }
        let spec = self.runtime.block_on(self.client()?.spec())?;
        let is_undeclared = |node: &&Name| spec.as_ref().is_none_or(|spec| spec.fleet_node(node.as_str()).is_none());
        match own.iter().filter(is_undeclared).collect::<Vec<_>>() {
            many if many.len() > MAX_UNDECLARED => {
                Err(CommandError::new(format!("the cluster does not declare {} yet", names(many)))
                    .hint(format!("to add more than {MAX_UNDECLARED} machines, run `icefield apply --no-wait` first")))
            }
            _ => Ok(()),
        }
    }

    /// Fails if one of the machines has data.
    pub(super) fn check_data(&self, machines: &[&MachineAddress]) -> Result<(), CommandError> {
        const FORCE: &str = "--force destroys the data";
        if let Some(plane) = of_role(machines, Role::ControlPlane).first() {
            return Err(CommandError::new(format!(
                "{plane} holds all data of its Kubernetes cluster; nothing was changed"
            ))
            .hint(FORCE));
        }
        let nodes = of_role(machines, Role::Node);
        if nodes.is_empty() {
            return Ok(());
        }
        let volumes = self.runtime.block_on(self.client()?.volumes())?.volumes;
        let places = volumes.iter().flat_map(|volume| {
            volume.moving.iter().map(|moving| &moving.to).chain([&volume.node]).map(|node| (node, &volume.owner))
        });
        match places.into_iter().find(|(node, _)| nodes.contains(node)) {
            Some((node, owner)) => Err(CommandError::new(format!(
                "{node} has the data of {owner}, so it was not destroyed"
            ))
            .hint(format!(
                "migrate it with `icefield volume move`, or delete it with `icefield volume remove`; {FORCE}"
            ))),
            None => Ok(()),
        }
    }

    /// Drains machines, and removes them from their clusters. If a drain fails, all stay, unless `force` is true.
    pub(super) fn retire(
        &self,
        members: &[(&MachineAddress, MemberState)],
        timeout: Millis,
        force: bool,
    ) -> Result<(), CommandError> {
        if members.is_empty() {
            return Ok(());
        }
        self.reporter.progress(&format!("draining {}", names(members.iter().map(|(machine, _)| &machine.node))));
        let kept = |error: CommandError| {
            error.hint("the machines stay in the cluster; add capacity in a separate apply first, or use --force")
        };
        let mut workers: BTreeMap<_, (Vec<Name>, Vec<Name>)> = BTreeMap::new();
        for (machine, member_state) in members.iter().filter(|(machine, _)| machine.role == Role::Worker) {
            let Some(kubectl) = self.kubectl(machine) else { continue };
            let (all, serving) = workers.entry(kubectl.kubeconfig).or_default();
            all.push(machine.node.clone());
            serving.extend((*member_state == MemberState::Serving).then(|| machine.node.clone()));
        }
        for (kubeconfig, (all, serving)) in workers {
            let kubectl = Kubectl { kubeconfig };
            if let Some(error) = kubectl.drain(&serving, timeout.duration()).err()
                && !force
            {
                let _ = kubectl.uncordon(&serving);
                return Err(kept(CommandError::caused_by(format!("cannot drain {}", names(&serving)), &error)));
            }
            kubectl.delete(&all)?;
        }
        let machines: Vec<_> =
            members.iter().map(|(machine, _)| *machine).filter(|machine| machine.role == Role::Node).collect();
        if machines.is_empty() {
            return Ok(());
        }
        let client = self.client()?;
        let nodes = of_role(&machines, Role::Node);
        let before = self.nodes(&client)?;
        let drained = self.runtime.block_on(drain(&client, &nodes, timeout, force)).map_err(kept);
        // A volume may have been placed on one of them since planning.
        if let Some(error) = drained.and_then(|()| self.check_data(&machines)).err()
            && !force
        {
            for node in
                nodes.iter().filter_map(|node| before.get(node)).filter(|node| node.state != NodeState::Draining)
            {
                let action = if node.state == NodeState::Cordoned { NodeAction::Cordon } else { NodeAction::Uncordon };
                let _ = self.runtime.block_on(client.node(&node.name, action));
            }
            return Err(error);
        }
        nodes
            .iter()
            .try_for_each(|node| Ok(self.runtime.block_on(client.node(node, NodeAction::ForceRemove)).map(drop)?))
    }

    /// Creates seeds for machines whose names are free. They must join within `timeout` of their creation.
    pub(super) fn seeds(&self, machines: &[&MachineAddress], timeout: Millis) -> Result<Vec<Seed>, CommandError> {
        // The control plane comes first, because it generates the CA that its workers' seeds pin.
        let pools: BTreeSet<(Role, &Name)> = machines.iter().map(|machine| (machine.role, &machine.pool)).collect();
        let mut seeds = Vec::new();
        for (_, pool) in pools {
            let nodes = machines.iter().filter(|machine| machine.pool == *pool).map(|machine| machine.node.clone());
            if let Some(declared) = self.project.infrastructure.kubernetes.get(pool) {
                let seeder = KubernetesSeeder::new(&self.project.directory, pool, declared, self.reporter)?;
                seeds.extend(nodes.map(|node| seeder.seed(node)).collect::<Result<Vec<_>, _>>()?);
                continue;
            }
            let client = self.client()?;
            let known = self.runtime.block_on(KnownCluster::identify(&client, &self.project.directory))?;
            known.save(&self.project.directory)?;
            let spec = self.runtime.block_on(client.spec())?;
            let (declared, others): (Vec<Name>, Vec<Name>) =
                nodes.partition(|node| spec.as_ref().is_some_and(|spec| spec.fleet_node(node.as_str()).is_some()));
            let together = TokenHolder::Pool(PoolLimit { name: pool.clone(), limit: declared.len() as u32 });
            let groups = others.into_iter().map(|node| (TokenHolder::Node(Some(node.clone())), vec![node]));
            for (holder, nodes) in groups.chain((!declared.is_empty()).then_some((together, declared))) {
                let token = self.runtime.block_on(create_token(
                    &client,
                    holder,
                    CREATE_TIMEOUT + timeout.min(CREATE_TIMEOUT),
                ))?;
                for node in nodes {
                    seeds.push(Seed::new(Some(node), known.servers.clone(), &token)?);
                }
            }
        }
        Ok(seeds)
    }

    /// Waits until the machines are members of their clusters.
    pub(super) fn await_joins(&self, machines: &[&MachineAddress], timeout: Millis) -> Result<(), CommandError> {
        let (mut waiting, unfollowed): (Vec<&MachineAddress>, Vec<_>) =
            machines.iter().partition(|machine| machine.role == Role::Node || self.kubectl(machine).is_some());
        let which = |machines: &[&MachineAddress]| names(machines.iter().map(|machine| &machine.node));
        if !unfollowed.is_empty() {
            self.reporter.progress(&format!("without --kubeconfig, not waiting for {}", which(&unfollowed)));
        }
        if waiting.is_empty() {
            return Ok(());
        }
        self.reporter.progress(&format!("waiting for {} to join", which(&waiting)));
        let start = Instant::now();
        loop {
            let asked = Instant::now();
            // An election is brief, so retry.
            let member_states = self.member_states(&waiting).unwrap_or_default();
            let joined: Vec<&MachineAddress>;
            (joined, waiting) =
                waiting.iter().partition(|machine| member_states.get(&machine.node) == Some(&MemberState::Serving));
            if !joined.is_empty() {
                self.reporter.progress(&format!("joined: {}", which(&joined)));
            }
            if waiting.is_empty() {
                break;
            }
            if start.elapsed() > timeout.duration() {
                return Err(CommandError::new(format!(
                    "machines are billed but did not join within {timeout}: {}",
                    which(&waiting)
                ))
                .hint("check the machine's console: can it reach the servers, and does it boot the pool's image?")
                .hint("recreate a machine with --replace NAME, or lower the count to destroy it")
                .code(icefield_command::exit_code::UNFINISHED));
            }
            std::thread::sleep((asked.elapsed() * 4).clamp(Duration::from_millis(500), Duration::from_secs(5)));
        }
        let own = of_role(machines, Role::Node);
        let nodes = if own.is_empty() { BTreeMap::new() } else { self.nodes(&self.client()?)? };
        if own.iter().filter_map(|node| nodes.get(node)).any(|node| node.state == NodeState::Undeclared) {
            self.reporter.progress(
                "the cluster does not declare the new machines yet; run `icefield apply` to schedule replicas on them",
            );
        }
        Ok(())
    }

    /// Stores the outputs of the main state as secrets.
    pub(super) fn store_outputs(&self, values: &BTreeMap<String, serde_json::Value>) -> Result<(), CommandError> {
        let client = self.client()?;
        for declared in &self.project.infrastructure.outputs {
            let Some(value) = values.get(&declared.key()) else { continue };
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned).into_bytes().into();
            let request = SecretRequest {
                name: declared.name.clone().into(),
                namespace: declared.namespace.clone(),
                team: None,
                value,
            };
            if self.runtime.block_on(client.set_secret(&request))?.changed {
                self.reporter.progress(&format!("the secret {} is set", declared.key()));
            }
        }
        Ok(())
    }
}

fn of_role(machines: &[&MachineAddress], role: Role) -> Vec<Name> {
    machines.iter().filter(|machine| machine.role == role).map(|machine| machine.node.clone()).collect()
}

/// Drains nodes together, so that no replica moves from one of them to another, and waits until they are empty. With `force`, it waits
/// only for the replicas that can leave.
async fn drain(client: &Client, nodes: &[Name], timeout: Millis, force: bool) -> Result<(), CommandError> {
    for node in nodes {
        client.node(node, NodeAction::Drain).await?;
    }
    let start = Instant::now();
    for node in nodes {
        let mut moving_at = Instant::now();
        loop {
            let report: DrainReport = match client.drain_report(node).await {
                Err(error) if error.is_transient() && start.elapsed() < timeout.duration() => {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    continue;
                }
                report => report?,
            };
            // An unreachable agent cannot report that everything has stopped.
            let is_unreachable = matches!(report.state, NodeState::Lost | NodeState::Joining);
            if report.is_done() || is_unreachable && report.replicas.is_empty() {
                break;
            }
            let stays = report.replicas.iter().filter(|row| matches!(row.outcome, DrainOutcome::Stays { .. })).count();
            let can_move = report.replicas.iter().any(|row| matches!(row.outcome, DrainOutcome::Moves { .. }));
            if stays == 0 || can_move {
                moving_at = Instant::now();
            } else if force {
                break;
            }
            if moving_at.elapsed() > STUCK_TIMEOUT || start.elapsed() > timeout.duration() {
                let error = CommandError::new(format!(
                    "cannot drain {node}, so {} not destroyed",
                    match nodes {
                        [_] => "it was".to_owned(),
                        all => format!("{} were", names(all)),
                    }
                ));
                return Err(crate::drain::drain_remaining(&report).into_iter().fold(error, CommandError::cause));
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }
    Ok(())
}
