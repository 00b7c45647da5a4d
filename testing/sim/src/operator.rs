use std::sync::Arc;
use std::time::Duration;

use icefield_raft::{Member, MembershipError, Start};
use tokio::time::{Instant, sleep};

use crate::agent::Agent;
use crate::invariants::votes;
use crate::network::Site;
use crate::requester::Requester;
use crate::rng::Rng;
use crate::server::{Rejection, Server, server_name};
use crate::world::World;

/// A simulated operator who replaces, adds, removes and moves servers one after the other, while other faults happen.
/// Each change waits until the servers have agreed on the last one and every agent has had contact with them since.
/// Faster changes could make agents lose the cluster.
#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) world: Arc<World>,
    pub(crate) site: Site,
    pub(crate) rng: Rng,
}

impl Operator {
    /// The time that a change may take. It is longer than any fault.
    const WAIT_TIMEOUT: Duration = Duration::from_secs(70);
    /// The retry and poll interval.
    const PAUSE: Duration = Duration::from_millis(100);

    /// Makes random changes: none in most runs, and in some runs one for each of the first servers.
    pub(crate) async fn run(mut self) {
        if self.rng.chance(700) {
            return;
        }
        let count = self.rng.below(World::SPARE) + 1;
        let replaces_all = self.rng.chance(400);
        for _ in 0..count {
            sleep(Duration::from_millis(self.rng.within(0..1_500))).await;
            let members = self.world.members();
            let first = members[0];
            let any = members[self.rng.below(members.len())];
            let result = match self.rng.below(6) {
                _ if replaces_all => self.replace(first).await,
                0..3 => self.replace(any).await,
                3 if members.len() < 5 => self.add(None).await,
                4 if members.len() > 3 => self.remove(any).await,
                _ => self.move_away(any).await,
            };
            if let Err(reason) = result {
                return self.world.hub.fail(votes::NAME, reason);
            }
            if !self.agents_know().await {
                return;
            }
        }
    }

    /// Replaces a server by a new one. Mostly the old one has crashed for good.
    async fn replace(&mut self, old: usize) -> Result<(), String> {
        let dies = self.rng.chance(700);
        if dies {
            drop(self.world.crash(old, &mut self.rng));
        }
        let how = if dies { "is gone" } else { "runs" };
        self.world.hub.fault("server replaced", format!("{} {how}", server_name(old)));
        self.add(Some(old)).await
    }

    /// Adds a new server, in place of `replaces` if that is given.
    async fn add(&mut self, replaces: Option<usize>) -> Result<(), String> {
        let world = Arc::clone(&self.world);
        let new = self.world.next_server();
        let hub = &world.hub;
        if replaces.is_none() {
            hub.fault("server added", server_name(new));
        }
        let member = Member { replaces: replaces.map(server_name), ..Member::new(server_name(new), hub.address(new)) };
        let named: Vec<String> = world.members().into_iter().map(|server| hub.address(server)).collect();
        let numbers = Arc::clone(&world);
        let admit = move |server: Arc<Server>| {
            let member = member.clone();
            let number = numbers.fresh_number();
            async move { server.admit(number, member).await }
        };
        let (number, group) = self.ask(new, admit).await?;
        world.set_member(new, true);
        world.start(new, world.disk(), 0, Start::Join { number, group, urls: named.clone() }, named).await;
        if let Some(replaced) = replaces {
            world.set_member(replaced, false);
        }
        self.until_agreed().await
    }

    /// Removes a server, whether it runs or not.
    async fn remove(&mut self, server: usize) -> Result<(), String> {
        self.world.hub.fault("server removed", server_name(server));
        let name = server_name(server);
        let remove = move |server: Arc<Server>| {
            let name = name.clone();
            async move {
                server.read().await?;
                match server.group.remove(&name, false).await {
                    // An earlier request has removed it, and its response was lost.
                    Err(MembershipError::Unknown { .. }) => Ok(Ok(())),
                    removed => server.change(removed),
                }
            }
        };
        self.ask(self.site, remove).await?;
        self.world.set_member(server, false);
        self.until_agreed().await
    }

    /// Stops a server, if it runs, and starts it again at another address.
    async fn move_away(&mut self, server: usize) -> Result<(), String> {
        let Some(disk) = self.world.crash(server, &mut self.rng) else { return Ok(()) };
        self.world.hub.fault("server moved", server_name(server));
        self.world.move_server(server);
        sleep(Duration::from_millis(self.rng.within(50..500))).await;
        self.world.start(server, disk, 0, Start::Resume, Vec::new()).await;
        self.until_agreed().await
    }

    /// Asks the servers for a change until the leader has made it.
    async fn ask<T, F>(
        &self,
        site: Site,
        handle: impl Fn(Arc<Server>) -> F + Clone + Send + 'static,
    ) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<Result<T, MembershipError>, Rejection>> + Send,
    {
        let hub = &self.world.hub;
        let until = Instant::now() + Self::WAIT_TIMEOUT;
        let requester = Requester { hub: Arc::clone(hub), site };
        let mut reason = "no leader is reachable".to_owned();
        while Instant::now() < until {
            let servers: Vec<String> = hub.running().iter().map(|server| hub.address(server.number)).collect();
            match requester.ask_leader(&servers, handle.clone()).await {
                Some(Ok(done)) => return Ok(done),
                Some(Err(error)) => reason = error.to_string(),
                None => {}
            }
            sleep(Self::PAUSE).await;
        }
        Err(format!("cannot change the membership: {reason}"))
    }

    /// Waits until all servers run and agree about each other.
    async fn until_agreed(&self) -> Result<(), String> {
        let until = Instant::now() + Self::WAIT_TIMEOUT;
        loop {
            match self.world.check_votes() {
                Err(reason) if until <= Instant::now() => return Err(reason),
                Err(_) => sleep(Self::PAUSE).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Waits until every agent has had contact for long enough to learn of the last change. Returns false if one has
    /// none for a long time.
    async fn agents_know(&self) -> bool {
        /// The time that an agent needs to learn of a change, in milliseconds.
        const LEARN: u64 = 1_000;
        /// The longest wait for the agents, in milliseconds.
        const WAIT_TIMEOUT: u64 = 15_000;
        let trace = &self.world.hub.trace;
        let changed = self.world.hub.trace.elapsed();
        let knows = |agent: &Arc<Agent>| self.world.heard(agent) >= agent.contact().since.max(changed) + LEARN;
        while !self.world.agents.iter().all(knows) {
            if trace.elapsed() > changed + WAIT_TIMEOUT {
                return false;
            }
            sleep(Self::PAUSE).await;
        }
        true
    }
}
