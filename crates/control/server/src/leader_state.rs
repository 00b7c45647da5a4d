use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use icefield_api::{EventKind, Heartbeat};
use icefield_cluster::observe::Observations;
use icefield_cluster::reconcile::{Config, Reconciler, grant_singleton_lease, heartbeat_interval, lease};
use icefield_cluster::{Applied, Command, State};
use icefield_openmetrics::exposition::Histogram;
use icefield_raft::{Group, Leader, ProposeError, blocking};
use icefield_spec::{Millis, Name, Timestamp};
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard, watch};
use tokio::time::{Instant, MissedTickBehavior};

use crate::clock::Clock;

/// The leader-only state of a server: its observations of the nodes, and the reconcile loop.
pub struct LeaderState {
    group: Arc<Group>,
    config: Config,
    clock: Clock,
    /// The observed node state from heartbeats; `None` on a follower.
    seen: Arc<Mutex<Option<Observations>>>,
    /// A counter that increases whenever the observed node state changes.
    observation_changes: watch::Sender<u64>,
    /// The durations of reconcile passes, in seconds.
    decision_times: Histogram,
}

/// The lease that the leader grants to a node with each heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTerms {
    /// The heartbeat interval.
    pub interval: Millis,
    /// The time without a heartbeat after which the node may be declared lost.
    pub lease: Millis,
    /// The fencing lease: the time for which the node may run singletons; `None` if that cannot be granted.
    pub fence: Option<Millis>,
}

impl LeaderState {
    /// The interval for checking time-based deadlines.
    const TICK: Duration = Duration::from_millis(100);
    /// The maximum time between reconcile passes.
    const MAX_INTERVAL: Duration = Duration::from_secs(3);
    /// The interval at which the leader polls the health of all servers.
    const SERVER_POLL_INTERVAL: Duration = Duration::from_secs(1);

    /// Creates the leader's part of a server of `group`. It is idle until [`Self::run`] is awaited.
    pub fn new(group: Arc<Group>, config: Config, clock: Clock) -> Self {
        let decision_times = Histogram::new([0.0001, 0.001, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0]);
        Self { group, config, clock, seen: Arc::default(), observation_changes: watch::Sender::new(0), decision_times }
    }

    /// Returns the histogram of reconcile durations, in seconds.
    pub(crate) fn decision_times(&self) -> Histogram {
        self.decision_times.clone()
    }

    /// Returns the settings, with the lease that `state` declares.
    pub(crate) fn config(&self, state: &State) -> Config {
        self.config.declared(state)
    }

    /// Stores an agent's heartbeat, and registers its node if the node's facts have changed. Returns the result of the
    /// registration, if there was one.
    pub async fn heartbeat(&self, node: &Name, heartbeat: Heartbeat) -> Result<Option<Applied>, ProposeError> {
        let state = self.group.state().await;
        let registration = self.observe(|seen, now| seen.take_report(&state, node, heartbeat, now)).await?;
        match registration {
            Some(command) => self.group.propose(command).await.map(Some),
            None => Ok(None),
        }
    }

    /// Calls `change` with the leader's observed node state and the current time.
    pub async fn observe<T>(&self, change: impl FnOnce(&mut Observations, Timestamp) -> T) -> Result<T, ProposeError> {
        let mut seen = self.seen.lock().await;
        let seen = seen.as_mut().ok_or(ProposeError::NotLeader)?;
        let result = change(seen, self.clock.now());
        self.publish(seen);
        Ok(result)
    }

    /// Grants the lease for a node that has just sent a heartbeat.
    pub async fn grant_lease(&self, node: &Name) -> Result<LeaseTerms, ProposeError> {
        // Only a fencing lease needs a quorum to confirm leadership, and most nodes run no singletons.
        let state = self.group.state().await;
        let has_singletons = state.has_singletons(node.as_str());
        let confirmed = if has_singletons { self.group.current_state().await.ok() } else { None };
        let mut seen = self.seen.lock().await;
        let seen = seen.as_mut().ok_or(ProposeError::NotLeader)?;
        let now = self.clock.now();
        let fence = confirmed.and_then(|confirmed| {
            grant_singleton_lease(&confirmed, seen, &self.config.declared(&confirmed), node, now)
        });
        let config = self.config.declared(&state);
        let every = heartbeat_interval(seen, &config);
        let every = if has_singletons { every.min(config.singleton_heartbeat_interval()) } else { every };
        let lease = lease(seen, &config, node.as_str(), now);
        Ok(LeaseTerms { interval: every, lease, fence })
    }

    /// Calls `inspect` with read access to the leader's observed node state.
    pub async fn inspect<T>(&self, inspect: impl FnOnce(&Observations) -> T) -> Result<T, ProposeError> {
        self.seen.lock().await.as_ref().map(inspect).ok_or(ProposeError::NotLeader)
    }

    /// Locks the observations for a longer use. No heartbeat is stored meanwhile.
    pub(crate) async fn hold(&self) -> OwnedMutexGuard<Option<Observations>> {
        Arc::clone(&self.seen).lock_owned().await
    }

    /// Locks the observations if the lock is uncontended.
    pub(crate) fn try_lock_observations(&self) -> Option<MutexGuard<'_, Option<Observations>>> {
        self.seen.try_lock().ok()
    }

    /// Returns a receiver that is notified of each change of the observations.
    pub fn observation_changes(&self) -> watch::Receiver<u64> {
        self.observation_changes.subscribe()
    }

    /// Notifies those who wait for changes of the observations.
    pub(crate) fn publish(&self, seen: &Observations) {
        let index = seen.index();
        self.observation_changes.send_if_modified(|before| std::mem::replace(before, index) != index);
    }

    /// Runs the reconcile loop whenever this server is the leader. Returns only when Raft shuts down.
    pub async fn run(&self) {
        let mut leader = self.group.leader();
        loop {
            let Ok(now) = leader.wait_for(|leader| matches!(leader, Leader::Me(_))).await.map(|now| now.clone()) else {
                return;
            };
            *self.seen.lock().await = Some(Observations::new(self.clock.now()));
            let mut while_leading = self.group.leader();
            tokio::select! {
                // The order is fixed, so that a simulation gives the same result each time.
                biased;
                _ = while_leading.wait_for(|leader| *leader != now) => {}
                () = self.reconcile_loop() => {}
                () = self.survey() => {}
            }
            *self.seen.lock().await = None;
        }
    }

    /// Reconciles and proposes commands during one term. It never returns: the caller drops it when the term ends.
    #[tracing::instrument(name = "leader", skip_all)]
    async fn reconcile_loop(&self) {
        // The leader must apply everything committed in earlier terms before it reconciles.
        while let Err(error) = self.group.current_state().await {
            tracing::debug!(%error, "leadership not confirmed yet");
            tokio::time::sleep(Self::TICK).await;
        }
        self.announce().await;
        let mut changes = self.group.changes();
        let mut observation_changes = self.observation_changes();
        let mut ticks = tokio::time::interval(Self::TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut reconciler = Reconciler::new();
        loop {
            changes.borrow_and_update();
            observation_changes.borrow_and_update();
            let (commands, took);
            (reconciler, commands, took) = self.decide(reconciler).await;
            // After a rejection, deciding again at once would give the same commands.
            if !commands.is_empty() && self.propose_all(&mut reconciler, commands).await {
                self.throttle(took).await;
                continue;
            }
            // In a large fleet a decision takes long, so they are made less often.
            self.throttle(took * 4).await;
            let idle = async {
                ticks.tick().await;
                self.throttle((took * 20).min(Self::TICK * 10).saturating_sub(Self::TICK)).await;
            };
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                _ = observation_changes.changed() => {}
                () = idle => {}
            }
        }
    }

    /// Waits for `time`, at most [`Self::MAX_INTERVAL`]. Heartbeats are accepted meanwhile, so the time counts against node leases.
    async fn throttle(&self, time: Duration) {
        let until = Instant::now() + time.min(Self::MAX_INTERVAL);
        while until > Instant::now() + Duration::from_millis(2) {
            tokio::time::sleep_until(until.min(Instant::now() + Self::TICK)).await;
            // The loop ends by itself if this server is no longer the leader.
            let _ = self.observe(Observations::record_tick).await;
        }
    }

    /// Periodically polls the health of all servers; never returns.
    #[tracing::instrument(name = "server_polling", skip_all)]
    async fn survey(&self) {
        loop {
            let responses = self.group.probe_all().await.into_iter();
            let responses = responses
                .filter_map(|(info, answer)| Some((Name::new(&info.member.name).ok()?, info.is_voter, answer)));
            if let Some(seen) = self.seen.lock().await.as_mut() {
                seen.record_probes(responses, self.clock.now());
            }
            tokio::time::sleep(Self::SERVER_POLL_INTERVAL).await;
        }
    }

    /// Returns the commands that are due now, and the time that deciding took. It runs where it does not block other tasks.
    async fn decide(&self, mut reconciler: Reconciler) -> (Reconciler, Vec<Command>, Duration) {
        let state = self.group.state().await;
        if let Ok(Some(inputs)) = self.inspect(|seen| reconciler.needs_preparation(&state, seen)).await {
            let state = Arc::clone(&state);
            let prepare = move || {
                reconciler.prepare(&state, &inputs);
                reconciler
            };
            // A failure comes again in the decision, which reports it.
            reconciler = blocking(prepare).await.unwrap_or_default();
        }
        let mut seen = self.hold().await;
        let config = self.config.declared(&state);
        let now = self.clock.now();
        let decide = move || {
            let commands = seen.as_mut().map(|seen| reconciler.reconcile(&state, seen, &config, now));
            (reconciler, commands.unwrap_or_default(), seen.as_ref().map(Observations::index))
        };
        let start = Instant::now();
        match blocking(decide).await {
            Ok((reconciler, commands, index)) => {
                self.decision_times.observe(start.elapsed().as_secs_f64());
                if let Some(index) = index {
                    self.observation_changes.send_if_modified(|before| std::mem::replace(before, index) != index);
                }
                (reconciler, commands, start.elapsed())
            }
            Err(error) => {
                tracing::error!(%error, "reconciliation failed; this is a bug in Icefield");
                (Reconciler::new(), Vec::new(), Duration::ZERO)
            }
        }
    }

    /// Proposes the commands in order, without waiting for each. Returns true if all were applied.
    async fn propose_all(&self, reconciler: &mut Reconciler, commands: Vec<Command>) -> bool {
        let is_placement = matches!(commands.first(), Some(Command::Place { .. }));
        let proposals = commands.into_iter().map(|command| self.group.propose(command));
        let mut outcomes = stream::iter(proposals).buffered(256).enumerate();
        while let Some((number, outcome)) = outcomes.next().await {
            match outcome {
                Ok(Applied::Done(version)) if is_placement && number == 0 => reconciler.placed(version),
                Ok(Applied::Done(_) | Applied::Unchanged(_)) => {}
                Ok(refused @ (Applied::Rejected(_) | Applied::Outdated(_) | Applied::KeyReused)) => {
                    tracing::debug!(?refused, "command rejected: the state changed concurrently");
                    return false;
                }
                // The next leader decides again.
                Err(ProposeError::NotLeader) => return false,
                Err(error) => {
                    tracing::warn!(throttled = true, %error, "cannot commit the leader's decisions; retrying");
                    return false;
                }
            }
        }
        true
    }

    async fn announce(&self) {
        let name = self.group.name();
        let notes = vec![(EventKind::Leader, format!("server {name}"), format!("{name} is now the leader"))];
        if let Err(error) = self.group.propose(Command::Note { at: self.clock.now(), notes }).await {
            tracing::debug!(%error, "cannot record the leader election event");
        }
    }
}
