use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use icefield_cluster::reconcile::Config;
use icefield_raft::{Start, Timings};
use icefield_server::Clock;
use icefield_spec::Timestamp;
use parking_lot::Mutex;

use crate::agent::Agent;
use crate::declare::node_name;
use crate::disk::SimDisk;
use crate::hub::Hub;
use crate::invariants::votes;
use crate::network::Network;
use crate::rng::Rng;
use crate::run::Setup;
use crate::server::{Server, StartParameters, server_name};

/// The servers, agents and clients of a run on one network.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) hub: Arc<Hub>,
    pub(crate) agents: Vec<Arc<Agent>>,
    /// The largest possible number of servers, agents and clients together.
    pub(crate) sites: usize,
    /// The servers that belong to the group.
    members: Mutex<BTreeSet<usize>>,
    /// The number of servers that ever existed.
    servers: AtomicUsize,
    setup: Setup,
    timings: Timings,
    starts: AtomicU64,
    /// The next number in Raft for a new server.
    numbers: AtomicU64,
    rng: Mutex<Rng>,
}

impl World {
    /// The start of every run by the servers' clocks, in Unix milliseconds.
    const EPOCH: u64 = 1_800_000_000_000;

    /// The number of servers that may join besides the founders.
    pub(crate) const SPARE: usize = 5;

    /// Creates a world in which nothing runs yet.
    pub(crate) fn new(seed: u64, setup: Setup, [servers, agents, clients]: [usize; 3]) -> Self {
        let places = servers + Self::SPARE;
        let sites = places + agents + clients;
        let mut rng = Rng::new(seed, "world");
        let timings = Timings {
            // The numbers are small, so that logs are truncated and servers that were away need a snapshot.
            snapshot_every: rng.within(20..200),
            keep_entries: rng.within(0..50),
            ..Timings::default()
        };
        let hub = Hub::new(Network::new(Rng::new(seed, "network"), sites), places);
        (0..places).for_each(|server| hub.set_address(server, format!("http://{}.example", server_name(server))));
        let named: Vec<String> = (0..servers).map(|server| hub.address(server)).collect();
        let agent = |at| Arc::new(Agent::new(node_name(at), places + at, named.clone(), setup));
        Self {
            hub: Arc::new(hub),
            agents: (0..agents).map(agent).collect(),
            sites,
            members: Mutex::new((0..servers).collect()),
            servers: servers.into(),
            setup,
            timings,
            starts: AtomicU64::new(0),
            numbers: AtomicU64::new(1 << 51),
            rng: Mutex::new(rng),
        }
    }

    /// Returns the servers that belong to the group.
    pub(crate) fn members(&self) -> Vec<usize> {
        self.members.lock().iter().copied().collect()
    }

    /// Returns the member at this place in the list, which is counted cyclically.
    pub(crate) fn member(&self, place: usize) -> usize {
        let members = self.members();
        members[place % members.len()]
    }

    /// Adds a server to the members, or removes it.
    pub(crate) fn set_member(&self, server: usize, is_one: bool) {
        let mut members = self.members.lock();
        match is_one {
            true => members.insert(server),
            false => members.remove(&server),
        };
    }

    /// Returns the number of a new server.
    pub(crate) fn next_server(&self) -> usize {
        self.servers.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a number in Raft that no server has had.
    pub(crate) fn fresh_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Gives a stopped server another URL. The old one no longer works.
    pub(crate) fn move_server(&self, server: usize) {
        let moved = format!("{}.again", self.hub.address(server));
        self.hub.set_address(server, moved);
    }

    /// Returns the time of an agent's last contact with a server that is still a member, in milliseconds since the
    /// start.
    pub(crate) fn heard(&self, agent: &Agent) -> u64 {
        let contact = agent.contact();
        if self.members().contains(&contact.server) { contact.until } else { 0 }
    }

    /// Returns an error unless all members run, vote, and know each other's URLs.
    pub(crate) fn check_votes(&self) -> Result<(), String> {
        let members = self.members();
        let urls = members.iter().map(|server| (server_name(*server), self.hub.address(*server))).collect();
        members.into_iter().try_for_each(|member| {
            let server = self.hub.server(member).ok_or_else(|| format!("{} is down", server_name(member)))?;
            votes::check(server.group.name(), &server.group.member_infos(), &urls)
        })
    }

    /// Creates an empty disk for a server.
    pub(crate) fn disk(&self) -> SimDisk {
        SimDisk::new(self.latency(), self.setup.honest_disks)
    }

    /// Starts a server. `named` has the URLs of other servers that its user gives, and its clock is off by `off`
    /// milliseconds.
    pub(crate) async fn start(&self, number: usize, disk: SimDisk, off: i64, start: Start, named: Vec<String>) {
        let incarnation = self.starts.fetch_add(1, Ordering::Relaxed) + 1;
        self.hub.set_incarnation(number, incarnation);
        let parameters = StartParameters {
            number,
            incarnation,
            start,
            named,
            disk: Arc::new(disk),
            clock: Clock::at(Timestamp::from_millis(
                (Self::EPOCH + self.hub.trace.elapsed()).saturating_add_signed(off),
            )),
            config: Config::default(),
            timings: self.timings,
            setup: self.setup,
        };
        match Server::start(&self.hub, parameters).await {
            Ok(server) => {
                self.hub.set_server(number, Some(Arc::new(server)));
            }
            Err(reason) => self.hub.fail("servers start again", format!("{}: {reason}", server_name(number))),
        }
        self.hub.trace.note(format!("{} runs", server_name(number)));
    }

    /// Crashes a server, if it runs. Returns its disk with the data that survives.
    pub(crate) fn crash(&self, number: usize, rng: &mut Rng) -> Option<SimDisk> {
        let server = self.hub.set_server(number, None)?;
        self.hub.set_incarnation(number, 0);
        let disk = server.disk.after_crash(rng, self.latency());
        server.end();
        Some(disk)
    }

    /// Returns a random write latency for a disk.
    fn latency(&self) -> Duration {
        let mut rng = self.rng.lock();
        let slow = rng.chance(100);
        Duration::from_millis(rng.within(if slow { 20..60 } else { 1..6 }))
    }
}

impl Drop for World {
    /// Releases the servers. Each of them refers to the hub through its transport, and the hub to each of them, so
    /// neither would ever be freed.
    fn drop(&mut self) {
        self.hub.clear_servers();
    }
}
