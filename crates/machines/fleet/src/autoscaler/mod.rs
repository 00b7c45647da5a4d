//! The node autoscaler: starts and stops the machines of a pool as its load changes.
//!
//! Each cycle observes the pool, lets `decide` choose one action, and executes it. Operations are written to a state file before they
//! begin, so a process that is killed resumes them once it is restarted.

mod capacity;
mod decide;
mod hooks;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use icefield_api::operations::AddNote;
use icefield_api::{DrainOutcome, NodeAction, NodeState, NodeStatus, NoteRequest, PinReason, Status};
use icefield_client::Client;
use icefield_command::client::{NO_WAIT, applied_spec};
use icefield_command::environment::{now, user_state_dir};
use icefield_command::format::count;
use icefield_command::private_files::private_directory;
use icefield_command::{CommandError, Reporter};
use icefield_spec::{Millis, Name, Spec, Timestamp};

use self::capacity::{any_is_empty, current_spec, expected_replicas, lacks_capacity, needed_machines};
use self::decide::{Cooldowns, Drain, Hook, Observation, Pending, PoolNode, ScaleAction, Start, TIMEOUT, decide};
use self::hooks::Hooks;
use crate::join::{TokenHolder, create_token};
use crate::known_cluster::KnownCluster;

const START_BACKOFF: Millis = Millis::new(60_000);
const STOP_BACKOFF: Millis = Millis::new(30_000);

/// The settings of an [`Autoscaler`].
#[derive(Debug)]
pub struct AutoscalerConfig {
    /// The pool. Its declared count is the maximum number of machines.
    pub pool: Name,
    /// An idempotent shell command that starts `$ICEFIELD_NODE`, which joins with `$ICEFIELD_JOIN_TOKEN`.
    pub start: String,
    /// An idempotent shell command that stops `$ICEFIELD_NODE`.
    pub stop: String,
    /// The minimum number of machines.
    pub min: u32,
    /// The time for which a machine must be unneeded before it is drained.
    pub scale_down_delay: Millis,
    /// The assumed time for a machine to join, until one was measured.
    pub startup_time: Millis,
}

impl AutoscalerConfig {
    fn max(&self, spec: &Spec) -> Result<u32, CommandError> {
        spec.pools
            .get(&self.pool)
            .map(|pool| pool.count)
            .ok_or_else(|| CommandError::new(format!("the cluster has no pool {}", self.pool)))
    }
}

/// The autoscaler of one pool.
pub struct Autoscaler<'a> {
    client: Client,
    config: AutoscalerConfig,
    reporter: &'a dyn Reporter,
    state_file: PathBuf,
    _lock: File,
    pending: Pending,
    hooks: Hooks,
    cooldowns: Cooldowns,
    opened: Timestamp,
    /// The longest time that a machine took to join.
    measured_startup: Option<Millis>,
}

impl<'a> Autoscaler<'a> {
    /// Locks the pool's state file, and loads the operations that a previous process left unfinished.
    ///
    /// # Errors
    /// The settings do not fit the pool, or the state file is locked, corrupt, or from another cluster.
    pub async fn open(
        client: Client,
        config: AutoscalerConfig,
        reporter: &'a dyn Reporter,
    ) -> Result<Self, CommandError> {
        let AutoscalerConfig { pool, min, .. } = &config;
        let spec = applied_spec(&client).await?;
        let max = config.max(&spec)?;
        if *min > max {
            return Err(CommandError::new(format!("--min is {min}, but the pool's count is {max}")));
        }

        let directory = private_directory(&user_state_dir()?.join("autoscaler").join(spec.cluster.as_str()))?;
        KnownCluster::identify(&client, &directory).await?.save(&directory)?;
        let state_file = directory.join(format!("pool-{pool}.json"));
        let lock = File::create(state_file.with_extension("lock"))?;
        lock.try_lock().map_err(|error| {
            CommandError::caused_by(format!("another autoscaler is running for pool {pool}"), &error)
        })?;
        let pending = match fs::read(&state_file).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Ok(pending) => pending,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Pending::default(),
            Err(error) => {
                return Err(CommandError::caused_by(format!("cannot read {}", state_file.display()), &error)
                    .hint("delete the autoscaler's state file, and uncordon any node that was left draining"));
            }
        };

        reporter.info(&format!("scaling pool {pool} between {min} and {}", count(max.into(), "machine")));
        let opened = now();
        let cooldowns = Cooldowns { scale_up: opened, scale_down: opened + config.scale_down_delay };
        Ok(Self {
            client,
            config,
            reporter,
            state_file,
            _lock: lock,
            hooks: Hooks::default(),
            pending,
            cooldowns,
            opened,
            measured_startup: None,
        })
    }

    /// Runs until `shutdown` completes, and then cancels an unfinished drain. Errors before that are reported and retried.
    pub async fn run(mut self, shutdown: impl Future) -> Result<(), CommandError> {
        tokio::select! {
            () = self.poll() => {}
            _ = shutdown => {}
        }
        if let Some(Drain { node, .. }) = &self.pending.drain {
            self.client.node(node, NodeAction::Uncordon).await?;
            self.record(|pending| pending.drain = None)?;
        }
        Ok(())
    }

    async fn poll(&mut self) {
        let interval =
            (self.config.scale_down_delay.duration() / 4).clamp(Duration::from_secs(1), Duration::from_secs(10));
        let mut last_error = None;
        loop {
            match self.cycle().await {
                Ok(()) => last_error = None,
                Err(error) => {
                    // The load is unknown meanwhile, so this time does not count as idle.
                    self.delay_scale_down();
                    if last_error.replace(error.text()) != last_error {
                        self.reporter.error(&error);
                    }
                }
            }
            tokio::time::sleep(interval).await;
        }
    }

    async fn cycle(&mut self) -> Result<(), CommandError> {
        self.finish_hooks().await?;
        let pool = self.observe().await?;
        if pool.desired_size >= pool.usable() + self.pending.starts.len() {
            self.delay_scale_down();
        }
        let reason = format!("the pool needs {}", count(pool.desired_size as u64, "machine"));
        match decide(&pool, &self.pending, self.cooldowns) {
            None => {}
            Some(ScaleAction::Start(nodes)) => self.start(&nodes, &reason).await?,
            Some(ScaleAction::DrainOneOf(nodes)) => self.drain_one(&nodes, &reason).await?,
            Some(ScaleAction::CancelDrain(node)) => {
                if let Some(NodeState::Draining | NodeState::Suspect | NodeState::Lost) =
                    pool.node(&node).map(|node| node.state)
                {
                    self.client.node(&node, NodeAction::Uncordon).await?;
                }
                self.record(|pending| pending.drain = None)?;
                self.delay_scale_down();
                self.event(format!("cancelled the drain of {node}")).await;
            }
            Some(ScaleAction::Remove(node)) => {
                self.record(|pending| pending.stops.insert(node.clone(), pool.now))?;
                if pool.node(&node).is_some_and(|node| node.joined) {
                    self.client.node(&node, NodeAction::Remove).await?;
                }
                if self.pending.starts.contains_key(&node) {
                    self.record(|pending| pending.starts.remove(&node))?;
                    self.event(format!("machine {node} did not join within {TIMEOUT}")).await;
                } else {
                    self.record(|pending| pending.drain = None)?;
                }
            }
            Some(ScaleAction::Stop(node)) => {
                let lock = self.state_file.with_file_name(format!("stop-{node}.lock"));
                self.hooks.stop(&self.config.stop, node, lock);
            }
            Some(ScaleAction::CancelStop(node)) => self.record(|pending| pending.stops.remove(&node))?,
        }
        Ok(())
    }

    async fn finish_hooks(&mut self) -> Result<(), CommandError> {
        while let Some((hook, node, result)) = self.hooks.next_finished() {
            match (hook, result) {
                (Hook::Start, Ok(())) => self.record(|pending| {
                    pending.starts.entry(node).and_modify(|start| start.launched = true);
                })?,
                // The start stays pending: the command may have created a machine, which is stopped if it never joins.
                (Hook::Start, Err(error)) => {
                    self.cooldowns.scale_up = now() + START_BACKOFF;
                    self.event(format!("cannot start {node}: {error}; retrying in {START_BACKOFF}")).await;
                }
                (Hook::Stop, Ok(())) => {
                    self.record(|pending| pending.stops.remove(&node))?;
                    self.event(format!("stopped machine {node}")).await;
                }
                (Hook::Stop, Err(error)) => {
                    self.record(|pending| pending.stops.insert(node.clone(), now() + STOP_BACKOFF))?;
                    self.event(format!("cannot stop {node}: {error}; retrying in {STOP_BACKOFF}")).await;
                }
            }
        }
        Ok(())
    }

    async fn observe(&mut self) -> Result<Observation, CommandError> {
        let spec = applied_spec(&self.client).await?;
        let status = self.client.status(None, NO_WAIT).await?;
        self.finish_starts(&status).await?;
        let in_pool =
            |name: &Name| spec.fleet_node(name.as_str()).is_some_and(|node| node.pool == Some(&self.config.pool));
        let own: Vec<&NodeStatus> = status.nodes.iter().filter(|node| in_pool(&node.name)).collect();
        let needed = self.desired_size(spec.clone(), &status).await? as usize;

        let drained = match &self.pending.drain {
            Some(drain) if own.iter().any(|node| node.name == drain.node && node.state == NodeState::Draining) => {
                let report = self.client.drain_report(&drain.node).await?;
                report.state == NodeState::Draining && report.is_done()
            }
            _ => false,
        };
        // Read last, so that a volume that arrived during the drain is seen before the machine is stopped.
        let volumes = self.client.volumes().await?.volumes;
        let with_data: BTreeSet<&Name> = volumes
            .iter()
            .flat_map(|volume| volume.moving.iter().map(|moving| &moving.to).chain([&volume.node]))
            .collect();
        let describe = |node: &NodeStatus| PoolNode {
            state: node.state,
            joined: node.enrolled,
            replicas: node.replicas,
            at_risk: node.risk.is_some(),
            has_volumes: with_data.contains(&node.name),
        };
        let nodes = own.iter().map(|node| (node.name.clone(), describe(node))).collect();
        let mut pool =
            Observation { now: now(), nodes, desired_size: needed, drained, hooks: self.hooks.running().clone() };

        // Free capacity may be more fragmented than in the fresh placement that `needed` assumes.
        if lacks_capacity(&spec, &status, &self.config.pool) {
            pool.desired_size = needed.max(pool.usable() + usize::from(!any_is_empty(&own, &status)));
        }
        Ok(pool)
    }

    /// Returns the number of machines for the current replicas, and for those forecast before another machine would be ready.
    async fn desired_size(&self, mut spec: Spec, status: &Status) -> Result<u32, CommandError> {
        let max = self.config.max(&spec)?;
        // Add 25% for the poll interval and for slower starts.
        let startup_time = self.measured_startup.unwrap_or(self.config.startup_time) * 5 / 4;
        for (name, service) in spec.services.iter_mut().filter(|(_, service)| service.autoscale.is_some()) {
            service.replicas = expected_replicas(&self.client.forecast(name).await?, now(), startup_time);
        }
        current_spec(&mut spec, status);
        Ok(needed_machines(&spec, &self.config.pool, (self.config.min.min(max), max)))
    }

    async fn finish_starts(&mut self, status: &Status) -> Result<(), CommandError> {
        for node in status.nodes.iter().filter(|node| node.state != NodeState::Joining) {
            let Some(Start { since, .. }) = self.pending.starts.get(&node.name).copied() else { continue };
            self.record(|pending| pending.starts.remove(&node.name))?;
            let elapsed = now() - since;
            // A start from before a restart would include our own downtime.
            if since >= self.opened {
                self.measured_startup = self.measured_startup.max(Some(elapsed));
            }
            self.event(format!("machine {} joined within {} s", node.name, elapsed.duration().as_secs())).await;
        }
        Ok(())
    }

    async fn start(&mut self, nodes: &[Name], reason: &str) -> Result<(), CommandError> {
        let since = now();
        // Set first, so that a failure to create tokens backs off too.
        self.cooldowns.scale_up = since + START_BACKOFF;
        for node in nodes {
            let token = create_token(&self.client, TokenHolder::Node(Some(node.clone())), TIMEOUT).await?;
            self.record(|pending| pending.starts.insert(node.clone(), Start { since, launched: false }))?;
            self.hooks.start(&self.config.start, node.clone(), &token.reveal());
            self.event(format!("starting machine {node}: {reason}")).await;
        }
        self.cooldowns.scale_up = since;

        Ok(())
    }

    async fn drain_one(&mut self, candidates: &[Name], reason: &str) -> Result<(), CommandError> {
        let without_downtime = |outcome: &DrainOutcome| {
            matches!(
                outcome,
                DrainOutcome::Moves { stops_first: false, .. } | DrainOutcome::Stops { reason: PinReason::Daemon, .. }
            )
        };
        for node in candidates {
            let report = self.client.drain_report(node).await?;
            if report.others.is_empty() && report.replicas.iter().all(|replica| without_downtime(&replica.outcome)) {
                self.record(|pending| pending.drain = Some(Drain { node: node.clone(), since: now() }))?;
                self.client.node(node, NodeAction::Drain).await?;
                self.event(format!("draining {node}: {reason}")).await;
                break;
            }
        }
        Ok(())
    }

    fn delay_scale_down(&mut self) {
        self.cooldowns.scale_down = now() + self.config.scale_down_delay;
    }

    /// Updates and persists the pending operations atomically.
    fn record<T>(&mut self, change: impl FnOnce(&mut Pending) -> T) -> Result<(), CommandError> {
        let mut pending = self.pending.clone();
        change(&mut pending);
        let json = serde_json::to_vec(&pending).map_err(io::Error::from)?;
        icefield_fs::write_private(&self.state_file, &json)
            .map_err(|error| CommandError::caused_by(format!("cannot write {}", self.state_file.display()), &error))?;
        self.pending = pending;
        Ok(())
    }

    /// Reports a step, and adds it to the cluster's events on a best-effort basis.
    async fn event(&self, text: String) {
        self.reporter.info(&text);
        let _ = self.client.call(AddNote, [], &NoteRequest { text }).await;
    }
}
