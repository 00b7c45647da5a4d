use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_api::{NodeAction, RolloutAction, VolumeOwner, VolumeRemoval};
use icefield_cluster::state::{BaseStep, KeyRecord, MoveAbort, SecretId, SecretStep, VolumeStep};
use icefield_cluster::{Applied, Command, State};
use icefield_placement::ReplicaId;
use icefield_raft::ProposeError;
use icefield_secrets::{KeyId, Sealed};
use icefield_spec::{ReplicaIndex, SecretVersion, Spec, Timestamp};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::declare::{BASES, SECRETS, SERVICES, SpecVariant, name, node_name, skeleton};
use crate::history::History;
use crate::hub::{Hub, NoResponse};
use crate::network::Site;
use crate::rng::Rng;
use crate::server::{Rejection, Server};

/// A simulated user who applies specs, sets secrets, steers rollouts, cordons and drains nodes, and reads the state.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) hub: Arc<Hub>,
    pub(crate) site: Site,
    /// The number of nodes.
    pub(crate) nodes: usize,
    /// The number of reads in a thousand actions.
    pub(crate) reads: u64,
    pub(crate) history: Arc<History>,
    /// The newest variant of all clients, from which specs are made, and the last number that was used in it.
    pub(crate) variant: Arc<Mutex<(SpecVariant, u64)>>,
    pub(crate) rng: Rng,
    /// The URL of the server to ask first.
    pub(crate) current: String,
}

/// The result of a write.
enum WriteResult {
    /// The command was applied. The proposer's clock had this time.
    Done(Applied, Timestamp),
    /// The command was not applied, and never will be.
    Refused,
    /// The result is unknown.
    Unknown,
}

impl Client {
    /// The timeout of a request.
    const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
    /// The number of servers that are tried for one write.
    const MAX_ATTEMPTS: usize = 6;
    /// The delay before trying the next server.
    const RETRY_INTERVAL: Duration = Duration::from_millis(50);

    /// Performs random actions until `over` is true.
    pub(crate) async fn run(mut self, over: Arc<AtomicBool>) {
        loop {
            let pause = self.rng.within(50..500);
            sleep(Duration::from_millis(pause)).await;
            if over.load(Ordering::Relaxed) {
                return;
            }
            if self.rng.chance(self.reads) {
                self.read().await;
                continue;
            }
            match self.rng.below(8) {
                6 if self.rng.chance(500) => self.move_volumes().await,
                5..7 => self.steer().await,
                7 => self.rotate().await,
                0..3 => {
                    let spec = self.next_spec();
                    self.apply(spec).await;
                }
                _ => {
                    let action = [NodeAction::Cordon, NodeAction::Drain, NodeAction::Uncordon, NodeAction::Uncordon];
                    let node = self.rng.below(self.nodes);
                    let action = action[self.rng.below(4)];
                    self.change_node(node, action).await;
                }
            }
        }
    }

    /// Makes every node accept replicas and every service healthy, and retries until this is committed.
    pub(crate) async fn settle(mut self) {
        // Earlier requests without a response may still take effect until a newer command is committed.
        while !self.change_node(0, NodeAction::Uncordon).await {
            sleep(Self::RETRY_INTERVAL).await;
        }
        while !self.set_secrets().await {
            sleep(Self::RETRY_INTERVAL).await;
        }
        for node in 0..self.nodes {
            while !self.change_node(node, NodeAction::Uncordon).await {
                sleep(Self::RETRY_INTERVAL).await;
            }
        }
        loop {
            // Each attempt needs a different spec, because a spec that was rejected once must never be applied.
            let spec = self.last_spec();
            if self.apply(spec).await {
                return;
            }
            sleep(Self::RETRY_INTERVAL).await;
        }
    }

    /// Makes sure that the secrets named by specs have good values. Returns true if that is certain. The servers never
    /// read sealed values, so they are plain text here.
    async fn set_secrets(&mut self) -> bool {
        let handle = async |server: Arc<Server>| server.read().await;
        let state = match self.hub.request(self.site, &self.current, Self::REQUEST_TIMEOUT, handle).await {
            Ok(Ok(state)) => state,
            Ok(Err(refusal)) => {
                self.turn(Some(&refusal));
                return false;
            }
            Err(_) => {
                self.turn(None);
                return false;
            }
        };
        let key = KeyId("0".into());
        if state.secrets.key.is_none() {
            let record = KeyRecord { id: key, granted: BTreeMap::new(), recovery: Default::default() };
            let step = SecretStep::Key {
                before: None,
                last: SecretVersion::default(),
                record,
                sealed: BTreeMap::new(),
                authorities: BTreeMap::new(),
            };
            self.write(&Command::Secret { at: Timestamp::EPOCH, step }).await;
            return false;
        }
        let ids = SECRETS.map(|secret| secret.parse::<SecretId>().expect("hard-coded names are valid"));
        for id in &ids {
            if state.secrets.newest(id).is_none_or(|(_, version)| version.sealed.value.ends_with("bad")) {
                self.set(id.clone(), "").await;
                return false;
            }
        }
        self.learn(&state);
        true
    }

    /// Changes the value of a secret, sometimes to one that no replica becomes healthy with.
    async fn rotate(&mut self) {
        let bad = if self.rng.chance(200) { "bad" } else { "" };
        let secret = SECRETS[self.rng.below(SECRETS.len())];
        self.set(secret.parse().expect("hard-coded names are valid"), bad).await;
    }

    async fn set(&mut self, id: SecretId, bad: &str) {
        let value = format!("{id} {}{bad}", self.next_number());
        let sealed = Sealed { key: KeyId("0".into()), data_key: String::new(), value: value.clone() };
        let floor = self.history.ask();
        let subject = format!("secret {id}");
        let step = SecretStep::Set { id, sealed, team: None, by: "user anna".into() };
        if let WriteResult::Done(Applied::Done(version), at) =
            self.write(&Command::Secret { at: Timestamp::EPOCH, step }).await
        {
            self.hub.trace.note(format!("secret {value} is version {version}"));
            self.history.changed(&self.hub, floor, version, at, subject);
        }
    }

    /// Remembers the newest versions of the secrets, which later specs name.
    fn learn(&self, state: &State) {
        let newest = |secret: &str| Some(state.secrets.newest(&secret.parse().ok()?)?.0);
        if let [Some(one), Some(other)] = SECRETS.map(newest) {
            self.variant.lock().0.name_secrets([one, other]);
        }
    }

    fn next_number(&self) -> u64 {
        let mut variant = self.variant.lock();
        variant.1 += 1;
        variant.1
    }

    fn last_spec(&self) -> Spec {
        let mut variant = self.variant.lock();
        variant.1 += 1;
        let number = variant.1;
        variant.0.settle(number, self.nodes);
        variant.0.spec(self.nodes)
    }

    fn next_spec(&mut self) -> Spec {
        let mut variant = self.variant.lock();
        variant.1 += 1;
        let number = variant.1;
        variant.0.change(number, self.nodes, &mut self.rng);
        variant.0.spec(self.nodes)
    }

    /// Applies a spec. Returns true if it is certainly applied.
    async fn apply(&mut self, spec: Spec) -> bool {
        let revision = spec.revision();
        let floor = self.history.propose(&spec);
        let skeleton = skeleton(&spec);
        let written =
            self.write(&Command::Apply { at: Timestamp::EPOCH, spec: Box::new(spec.clone()), expect: None }).await;
        match written {
            WriteResult::Done(Applied::Done(version), _) => {
                self.hub.trace.note(format!("spec {} is version {version}", revision.short()));
                self.history.applied(&self.hub, floor, version, spec);
                true
            }
            WriteResult::Done(Applied::Unchanged(_), _) => true,
            WriteResult::Done(other, _) => {
                self.hub.fail("specs are accepted", format!("{other:?}"));
                false
            }
            WriteResult::Refused => {
                self.history.refused(skeleton);
                false
            }
            WriteResult::Unknown => false,
        }
    }

    /// Cordons, drains or uncordons a node. Returns true if that is certainly done.
    async fn change_node(&mut self, node: usize, action: NodeAction) -> bool {
        let floor = self.history.ask();
        let node = node_name(node);
        match self.write(&Command::Node { at: Timestamp::EPOCH, node: node.clone(), action }).await {
            WriteResult::Done(Applied::Done(version), at) => {
                self.hub.trace.note(format!("{action:?} of {node} is version {version}"));
                self.history.changed(&self.hub, floor, version, at, format!("node {node}"));
                true
            }
            WriteResult::Done(Applied::Unchanged(_), _) => true,
            // The node's agent may not have registered yet.
            WriteResult::Done(..) | WriteResult::Refused | WriteResult::Unknown => false,
        }
    }

    /// Steers the rollout of a random service or base.
    async fn steer(&mut self) {
        let all = [
            RolloutAction::Pause,
            RolloutAction::Resume,
            RolloutAction::Promote,
            RolloutAction::Undo,
            RolloutAction::Retry,
            RolloutAction::Restart,
        ];
        let action = all[self.rng.below(all.len())];
        let (subject, command) = match self.rng.below(SERVICES.len() + BASES.len()) {
            at if at < SERVICES.len() => {
                (SERVICES[at], Command::RolloutAction { at: Timestamp::EPOCH, service: name(SERVICES[at]), action })
            }
            at => {
                let base = BASES[at - SERVICES.len()];
                (
                    base,
                    Command::Base {
                        at: Timestamp::EPOCH,
                        base: name(base),
                        to: None,
                        seen: None,
                        step: BaseStep::RolloutAction { action },
                    },
                )
            }
        };
        if let WriteResult::Done(Applied::Done(version), _) = self.write(&command).await {
            self.hub.trace.note(format!("{action:?} of {subject} is version {version}"));
        }
    }

    /// Moves the volumes of the store to a random node, or cancels their move. Deletes orphaned ones, which could block later moves.
    async fn move_volumes(&mut self) {
        let handle = async |server: Arc<Server>| server.read().await;
        let Ok(Ok(state)) = self.hub.request(self.site, &self.current, Self::REQUEST_TIMEOUT, handle).await else {
            return;
        };
        for (owner, copy) in state.volumes.iter().filter(|(_, copy)| !copy.is_current()) {
            let removal = VolumeRemoval { owner: owner.clone(), node: copy.node.clone(), id: Some(copy.id) };
            let command = Command::Volume { at: Timestamp::EPOCH, step: VolumeStep::Remove(removal) };
            if let WriteResult::Done(Applied::Done(_), _) = self.write(&command).await {
                self.hub.volumes().deletions.insert((copy.node.clone(), copy.id, copy.epoch));
            }
        }
        let replica = ReplicaId::new(name(["store", crate::declare::LEDGER][self.rng.below(2)]), ReplicaIndex::new(0));
        let step = match state.moves.get(&replica) {
            Some(running) => VolumeStep::AbortMove { replica, number: running.number, reason: MoveAbort::Cancelled },
            None => {
                let owner = VolumeOwner { shared: false, service: replica.service, index: Some(ReplicaIndex::new(0)) };
                VolumeStep::Move { owner, node: node_name(self.rng.below(self.nodes)) }
            }
        };
        let asked = format!("{step:?}");
        if let WriteResult::Done(Applied::Done(version), _) =
            self.write(&Command::Volume { at: Timestamp::EPOCH, step }).await
        {
            self.hub.fault("volumes moved", format!("{asked} is version {version}"));
        }
    }

    async fn read(&mut self) {
        let floor = self.history.ask();
        let handle = async |server: Arc<Server>| server.read().await;
        match self.hub.request(self.site, &self.current, Self::REQUEST_TIMEOUT, handle).await {
            Ok(Ok(state)) => {
                self.history.read(&self.hub, floor, &state);
                self.learn(&state);
            }
            Ok(Err(refusal)) => self.turn(Some(&refusal)),
            Err(_) => self.turn(None),
        }
    }

    /// Sends a command to one server after the other, as long as none can have applied it. The command gets the time of
    /// the server's clock.
    async fn write(&mut self, command: &Command) -> WriteResult {
        for _ in 0..Self::MAX_ATTEMPTS {
            let command = command.clone();
            let handle = async move |server: Arc<Server>| {
                let at = server.clock.now();
                (server.propose(&dated(command, at)).await, at)
            };
            match self.hub.request(self.site, &self.current, Self::REQUEST_TIMEOUT, handle).await {
                Ok((Ok(applied), at)) => return WriteResult::Done(applied, at),
                Ok((Err(Rejection { error: ProposeError::Unknown | ProposeError::Stopped(_), .. }), _)) => {
                    self.turn(None);
                    return WriteResult::Unknown;
                }
                Ok((Err(refusal), _)) => self.turn(Some(&refusal)),
                Err(NoResponse::Refused) => self.turn(None),
                Err(NoResponse::Lost) => {
                    self.turn(None);
                    return WriteResult::Unknown;
                }
            }
            sleep(Self::RETRY_INTERVAL).await;
        }
        WriteResult::Refused
    }

    /// Chooses the server for the next request: the leader that the rejection names, or a random running one.
    fn turn(&mut self, refusal: Option<&Rejection>) {
        if let Some(leader) = refusal.and_then(|refusal| refusal.leader.clone()) {
            self.current = leader;
            return;
        }
        let running = self.hub.running();
        if !running.is_empty() {
            self.current = self.hub.address(running[self.rng.below(running.len())].number);
        }
    }
}

/// Returns the command with another time.
fn dated(command: Command, now: Timestamp) -> Command {
    match command {
        Command::Apply { spec, expect, .. } => Command::Apply { at: now, spec, expect },
        Command::Node { node, action, .. } => Command::Node { at: now, node, action },
        Command::RolloutAction { service, action, .. } => Command::RolloutAction { at: now, service, action },
        Command::Base { base, to, seen, step, .. } => Command::Base { at: now, base, to, seen, step },
        Command::Secret { step, .. } => Command::Secret { at: now, step },
        Command::Volume { step, .. } => Command::Volume { at: now, step },
        other => other,
    }
}
