//! The loop that starts and ends the machines of a pool.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::{Duration, Instant};

use clap::{Args};
use icefield_api::operations::{AddNote};
use icefield_api::{DrainOutcome, NodeAction, NodeState, NodeStatus, NoteRequest, PinReason, Status};
use icefield_client::{Client};
use icefield_spec::{Millis, Name, Spec};
use tokio::process::{Command};
use tokio::task::{JoinSet};

use super::reservation::{any_is_empty, current_spec, expected_replicas, is_usable, lacks_capacity, needed_machines};
use crate::args::{ClusterArgs};
use crate::command_error::{CommandError};
use crate::commands::auth::join_token::{self, TokenHolder};
use crate::render::{count};
use crate::{connect, daemon, output};

/// The time that a command gets, and that a machine gets to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(900);
/// The pause after a machine could not be started.
const RETRY: Duration = Duration::from_secs(60);
/// The most machines that are started in one round.
const AT_ONCE: usize = 16;
/// The most machines for which one round asks what a drain would do.
const CANDIDATES: usize = 8;

/// Starts and ends the machines of a pool as the load needs them
///
/// Runs until it is ended. The pool's count is the most machines. It keeps room for all replicas, and for those that forecasts expect
/// before a new machine would be ready. A machine is drained before it is ended, and one with volumes, a singleton or a running job
/// stays. Both commands are run by `sh` with $ICEFIELD_NODE, and may be run again for the same node.
#[derive(Debug, Args)]
pub(crate) struct AutoscaleArgs {
    /// The pool
    pool: Name,
    /// The command that starts a machine, whose agent joins with $ICEFIELD_JOIN_TOKEN
    #[arg(long, value_name = "COMMAND")]
    start: String,
    /// The command that ends a machine
    #[arg(long, value_name = "COMMAND")]
    stop: String,
    /// The fewest machines
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    min: u32,
    /// The time for which a machine stays after it was last needed
    #[arg(long, value_name = "TIME", default_value = "10m")]
    scale_down_delay: Millis,
    /// The time that a machine takes to join, until one was measured
    #[arg(long, value_name = "TIME", default_value = "5m")]
    startup_time: Millis,
}

struct PoolScaler<'a> {
    client: Client,
    arguments: &'a AutoscaleArgs,
    /// The machines that were started and have not joined yet, each with the time of its start.
    starting: BTreeMap<Name, Instant>,
    /// The machine that this loop has drained. Those that people drain are never ended.
    leaving: Option<DrainingNode>,
    /// The longest time that a machine took to join.
    measured_lead: Option<Duration>,
    /// The last time that all machines were needed.
    needed_at: Instant,
    /// The time before which no machine is started.
    retry_at: Instant,
}

#[derive(Debug, Clone)]
struct DrainingNode {
    node: Name,
    since: Instant,
    /// True once the command that ends it was run. There is no way back then.
    is_ending: bool,
}

pub(super) fn run(cluster: &ClusterArgs, arguments: &AutoscaleArgs) -> Result<(), CommandError> {
    let client = connect::require(cluster)?;
    let now = Instant::now();
    let mut scaler = PoolScaler {
        client,
        arguments,
        starting: BTreeMap::new(),
        leaving: None,
        measured_lead: None,
        needed_at: now,
        retry_at: now,
    };
    connect::runtime()?.block_on(async {
        let most = scaler.most(&scaler.spec().await?)?;
        if arguments.min > most {
            return Err(CommandError::new(format!("--min is {}, but the pool's count is {most}", arguments.min)));
        }
        let cannot_join = |error| CommandError::caused_by("no machine could join this cluster", &error);
        scaler.client.trust().await.map_err(cannot_join)?;
        output::line(&format!(
            "the pool {} has from {} to {}",
            arguments.pool,
            arguments.min,
            count(most.into(), "machine")
        ))?;
        tokio::select! {
            () = scaler.run() => {}
            _ = daemon::shutdown_signal() => {}
        }
        match scaler.leaving.take().filter(|leaving| !leaving.is_ending) {
            Some(leaving) => Ok(scaler.client.node(&leaving.node, NodeAction::Uncordon).await.map(drop)?),
            None => Ok(()),
        }
    })
}

impl PoolScaler<'_> {
    async fn run(&mut self) {
        let pause = (self.arguments.scale_down_delay.duration() / 4).clamp(Duration::from_secs(1), Duration::from_secs(10));
        let mut last_error = None;
        loop {
            let error = self.round().await.err().map(|error| error.text());
            if let Some(text) = &error {
                // Nothing is known about the need meanwhile.
                self.needed_at = Instant::now();
                if error != last_error {
                    output::print_to_stderr(text);
                }
            }
            last_error = error;
            tokio::time::sleep(pause).await;
        }
    }

    async fn spec(&self) -> Result<Spec, CommandError> {
        self.client.spec().await?.ok_or_else(|| CommandError::new("the cluster has no spec yet"))
    }

    fn most(&self, spec: &Spec) -> Result<u32, CommandError> {
        let pool = spec.pools.get(&self.arguments.pool).map(|pool| pool.count);
        pool.ok_or_else(|| CommandError::new(format!("the cluster has no pool {}", self.arguments.pool)))
    }

    async fn round(&mut self) -> Result<(), CommandError> {
        let spec = self.spec().await?;
        let status = self.client.status(None, connect::NO_WAIT).await?;
        let is_own = |node: &&NodeStatus| {
            spec.fleet_node(node.name.as_str()).is_some_and(|node| node.pool == Some(&self.arguments.pool))
        };
        let own: Vec<&NodeStatus> = status.nodes.iter().filter(is_own).collect();
        self.follow_starts(&own).await?;
        let usable = own.iter().filter(|node| is_usable(node.state)).count();
        let has = usable + self.starting.len();
        let mut needed = self.needed(spec.clone(), &status).await? as usize;
        // The running replicas may leave less room in one piece than a new layout would.
        if self.starting.is_empty() && lacks_capacity(&spec, &status, &self.arguments.pool) {
            needed = needed.max(usable + usize::from(!any_is_empty(&own, &status)));
        }
        if needed >= has {
            self.needed_at = Instant::now();
        }
        if let Some(leaving) = self.leaving.clone() {
            return self.follow_drain(leaving, needed > has).await;
        }
        if needed > has && Instant::now() >= self.retry_at {
            let free = own.iter().filter(|node| {
                node.state == NodeState::Joining && !node.enrolled && !self.starting.contains_key(&node.name)
            });
            let free: Vec<Name> = free.take((needed - has).min(AT_ONCE)).map(|node| node.name.clone()).collect();
            return self.start(free, needed).await;
        }
        if needed < usable && self.needed_at.elapsed() >= self.arguments.scale_down_delay.duration() {
            return self.drain_one(own, needed).await;
        }
        Ok(())
    }

    /// Returns the machines for the replicas that are there, or expected before another machine would be ready.
    async fn needed(&self, mut spec: Spec, status: &Status) -> Result<u32, CommandError> {
        let most = self.most(&spec)?;
        let now = connect::now();
        // A quarter more allows for the pause between rounds, and for a slower start.
        let lead = self.measured_lead.map_or(self.arguments.startup_time, Millis::from) * 5 / 4;
        for (name, service) in spec.services.iter_mut().filter(|(_, service)| service.autoscale.is_some()) {
            service.replicas = expected_replicas(&self.client.forecast(name).await?, now, lead);
        }
        current_spec(&mut spec, status);
        Ok(needed_machines(&spec, &self.arguments.pool, (self.arguments.min.min(most), most)))
    }

    /// Notes the machines that have joined, and ends those that take too long.
    async fn follow_starts(&mut self, own: &[&NodeStatus]) -> Result<(), CommandError> {
        for (name, began) in self.starting.clone() {
            let node = own.iter().find(|node| node.name == name);
            if node.is_some_and(|node| node.state != NodeState::Joining) {
                self.measured_lead = self.measured_lead.max(Some(began.elapsed()));
                self.tell(format!("{name} has joined, after {} s", began.elapsed().as_secs())).await?;
            } else if began.elapsed() > JOIN_TIMEOUT {
                self.tell(format!("{name} has not joined within {}, and is ended", Millis::from(JOIN_TIMEOUT))).await?;
                run_command(self.arguments.stop.clone(), name.clone(), None).await?;
                if node.is_some_and(|node| node.enrolled) {
                    self.client.node(&name, NodeAction::Remove).await?;
                }
            } else {
                continue;
            }
            self.starting.remove(&name);
        }
        Ok(())
    }

    async fn start(&mut self, nodes: Vec<Name>, needed: usize) -> Result<(), CommandError> {
        let mut commands = JoinSet::new();
        let began = Instant::now();
        self.retry_at = began + RETRY;
        let mut tokens = Vec::new();
        for node in nodes {
            tokens.push((
                join_token::create(&self.client, TokenHolder::Node(Some(node.clone())), JOIN_TIMEOUT.into()).await?,
                node,
            ));
        }
        for (token, node) in tokens {
            self.tell(format!("{node} is being started: the pool needs {}", count(needed as u64, "machine"))).await?;
            let command = run_command(self.arguments.start.clone(), node.clone(), Some(token.reveal()));
            commands.spawn(async move { (node, command.await) });
        }
        self.retry_at = Instant::now();
        for (node, started) in commands.join_all().await {
            let Err(error) = started else {
                self.starting.insert(node, began);
                continue;
            };
            self.retry_at = Instant::now() + RETRY;
            let cause = error.lines().collect::<Vec<_>>().join(": ");
            self.tell(format!("{cause}; the next try is in {}", Millis::from(RETRY))).await?;
        }
        Ok(())
    }

    /// Drains a machine whose replicas can all move without an interruption: one with a risk, or else the emptiest.
    async fn drain_one(&mut self, mut own: Vec<&NodeStatus>, needed: usize) -> Result<(), CommandError> {
        let volumes = self.client.volumes().await?.volumes;
        let with_data =
            volumes.iter().flat_map(|volume| volume.moving.iter().map(|moving| &moving.to).chain([&volume.node]));
        let with_data: BTreeSet<&Name> = with_data.collect();
        own.retain(|node| node.state == NodeState::Ready && !with_data.contains(&node.name));
        // Of equal ones, the last of the list goes first.
        own.reverse();
        own.sort_by_key(|node| (node.risk.is_none(), node.replicas));
        for node in own.into_iter().take(CANDIDATES).map(|node| &node.name) {
            let report = self.client.drain_report(node).await?;
            let is_harmless = |outcome: &DrainOutcome| {
                matches!(
                    outcome,
                    DrainOutcome::Moves { stops_first: false, .. } | DrainOutcome::Stops { reason: PinReason::Daemon }
                )
            };
            if report.others.is_empty() && report.replicas.iter().all(|replica| is_harmless(&replica.outcome)) {
                self.leaving = Some(DrainingNode { node: node.clone(), since: Instant::now(), is_ending: false });
                self.client.node(node, NodeAction::Drain).await?;
                return self
                    .tell(format!("{node} is drained: the pool needs {}", count(needed as u64, "machine")))
                    .await;
            }
        }
        Ok(())
    }

    /// Ends the drained machine once it is empty, or takes it back.
    async fn follow_drain(&mut self, leaving: DrainingNode, is_needed: bool) -> Result<(), CommandError> {
        let node = &leaving.node;
        if !leaving.is_ending {
            let report = self.client.drain_report(node).await?;
            let has_data = self.client.volumes().await?.volumes.iter().any(|volume| volume.node == *node);
            if is_needed || has_data || report.state != NodeState::Draining || leaving.since.elapsed() > JOIN_TIMEOUT {
                if matches!(report.state, NodeState::Draining | NodeState::Suspect | NodeState::Lost) {
                    self.client.node(node, NodeAction::Uncordon).await?;
                }
                self.leaving = None;
                self.needed_at = Instant::now();
                return self.tell(format!("{node} stays after all")).await;
            }
            if !report.is_done() {
                return Ok(());
            }
        }
        self.leaving = Some(DrainingNode { is_ending: true, ..leaving.clone() });
        run_command(self.arguments.stop.clone(), node.clone(), None).await?;
        self.client.node(node, NodeAction::Remove).await?;
        self.leaving = None;
        self.tell(format!("{node} is ended")).await
    }

    /// Prints a line, and adds it to the cluster's events if that is possible now.
    async fn tell(&self, text: String) -> Result<(), CommandError> {
        output::line(&text)?;
        drop(self.client.call(AddNote, [], &NoteRequest { text }).await);
        Ok(())
    }
}

async fn run_command(command: String, node: Name, token: Option<String>) -> Result<(), CommandError> {
    let failure = format!("cannot {} {node}", if token.is_some() { "start" } else { "end" });
    let mut process = Command::new("sh");
    process
        .args(["-c", &command])
        .env("ICEFIELD_NODE", node.as_str())
        .envs(token.map(|token| ("ICEFIELD_JOIN_TOKEN", token)));
    match tokio::time::timeout(JOIN_TIMEOUT, process.stdin(Stdio::null()).kill_on_drop(true).status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(CommandError::new(failure).cause(format!("the command has ended with {status}"))),
        Ok(Err(error)) => Err(CommandError::caused_by(failure, &error)),
        Err(_) => Err(CommandError::new(failure)
            .cause(format!("the command has not ended within {}", Millis::from(JOIN_TIMEOUT)))),
    }
}
