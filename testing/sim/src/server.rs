use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use icefield_api::Heartbeat;
use icefield_cluster::reconcile::Config;
use icefield_cluster::state::{Grant, SecretStep};
use icefield_cluster::{Applied, Command, State, view};
use icefield_plan::{Generation, GenerationNumber};
use icefield_raft::{Disk, Group, GroupConfig, Leader, Member, MembershipError, Message, ProposeError, Start, Timings};
use icefield_secrets::SealedClusterKey;
use icefield_server::members::{Members, PeerReports, Search, announce_address};
use icefield_server::{Clock, LeaderState};
use icefield_spec::{Name, Revision, SecretVersion, Timestamp};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::declare;
use crate::disk::SimDisk;
use crate::hub::Hub;
use crate::requester::Requester;
use crate::run::Setup;
use crate::transport::SimTransport;

/// A server from one start to its next crash. It has the real Raft group and the real loop of the leader, on a
/// simulated disk and network.
pub(crate) struct Server {
    pub(crate) number: usize,
    /// The number of this start among the starts of all servers.
    pub(crate) incarnation: u64,
    pub(crate) group: Arc<Group>,
    pub(crate) disk: Arc<SimDisk>,
    pub(crate) clock: Clock,
    pub(crate) leading: Arc<LeaderState>,
    peer_reports: Arc<PeerReports>,
    setup: Setup,
    tasks: Mutex<JoinSet<()>>,
}

/// The parameters of a server's start.
#[derive(Debug)]
pub(crate) struct StartParameters {
    pub(crate) number: usize,
    pub(crate) incarnation: u64,
    pub(crate) start: Start,
    /// The URLs of other servers that its user has given.
    pub(crate) named: Vec<String>,
    pub(crate) disk: Arc<SimDisk>,
    pub(crate) clock: Clock,
    pub(crate) config: Config,
    pub(crate) timings: Timings,
    pub(crate) setup: Setup,
}

/// A server's response to a heartbeat.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reply {
    /// The number of the node's newest generation.
    pub(crate) generation: GenerationNumber,
    /// The time for which the node may run its singletons, counted from the moment when the heartbeat was sent. Without
    /// it, the lease is not extended.
    pub(crate) fence: Option<Duration>,
    /// The revision of its list of servers.
    pub(crate) servers: Revision,
    /// The number of the responding server.
    pub(crate) server: usize,
}

/// The reason why a server did not execute a request.
#[derive(Debug, Clone)]
pub(crate) struct Rejection {
    pub(crate) error: ProposeError,
    /// The URL of the leader, as far as this server knows.
    pub(crate) leader: Option<String>,
}

impl Server {
    /// Starts a server on its disk. An error describes the reason why that is impossible.
    pub(crate) async fn start(hub: &Arc<Hub>, parameters: StartParameters) -> Result<Self, String> {
        let StartParameters { number, incarnation, start, named, disk, clock, config, timings, setup } = parameters;
        let name = server_name(number);
        let transport = SimTransport { hub: Arc::clone(hub), from: number, incarnation, name: declare::name(&name) };
        let group = Group::start(GroupConfig {
            name: name.clone(),
            start,
            disk: Arc::clone(&disk) as Arc<dyn Disk>,
            transport: Arc::new(transport),
            timings,
        });
        let group = Arc::new(group.await.map_err(|error| error.to_string())?);
        let leading = Arc::new(LeaderState::new(Arc::clone(&group), config, clock));
        let peer_reports = Arc::new(PeerReports::default());
        let mut tasks = JoinSet::new();
        let leads = Arc::clone(&leading);
        tasks.spawn(async move { leads.run().await });
        let watched = Arc::clone(&group);
        let failing = Arc::clone(hub);
        tasks.spawn(async move {
            let reason = watched.failed().await;
            failing.fail("servers keep running", format!("{} stopped unexpectedly: {reason}", watched.name()));
        });
        let watched = Arc::clone(&group);
        let leaving = Arc::clone(hub);
        tasks.spawn(async move {
            watched.removed().await;
            leaving.trace.note(format!("{} was removed and exits", watched.name()));
            leaving.set_incarnation(number, 0);
            if let Some(server) = leaving.set_server(number, None) {
                server.end();
            }
        });
        let requester = Requester { hub: Arc::clone(hub), site: number };
        let api = hub.address(number);
        tasks.spawn(announce_address(Arc::clone(&group), api.clone(), {
            let requester = requester.clone();
            move |others| {
                let requester = requester.clone();
                let name = name.clone();
                let api = api.clone();
                async move {
                    let handle = move |server: Arc<Server>| {
                        let name = name.clone();
                        let api = api.clone();
                        async move { server.change(server.group.relocate(&name, &api).await) }
                    };
                    let reply = requester.ask_leader(&others, handle).await.ok_or("no leader is reachable")?;
                    reply.map_err(|error| error.to_string())
                }
            }
        }));
        if setup.learning_servers {
            let group = Arc::clone(&group);
            let peer_reports = Arc::clone(&peer_reports);
            tasks.spawn(Search { group, others: requester, named, peer_reports }.run());
        }
        Ok(Self { number, incarnation, group, disk, clock, leading, peer_reports, setup, tasks: Mutex::new(tasks) })
    }

    /// Ends all tasks of the server, which was already disconnected from the network.
    pub(crate) fn end(&self) {
        self.tasks.lock().abort_all();
        let group = Arc::clone(&self.group);
        tokio::spawn(async move { group.shutdown().await });
    }

    /// Handles a Raft RPC from the server `from`, if it is a known member. The simulation has no certificates, so there is no key to
    /// compare.
    pub(crate) async fn answer(&self, from: &Name, message: &Message, body: Bytes) -> Result<Bytes, String> {
        if !self.peer_reports.accepts_peer(&self.group, from, Timestamp::EPOCH, None).await {
            return Err("restricted to members of the Raft group".into());
        }
        let answer = self.group.handle_rpc(message.rpc, &message.group, &message.to.name, body).await;
        answer.map(Bytes::from).map_err(|error| error.to_string())
    }

    /// Returns this server's list of servers.
    pub(crate) async fn roster(&self) -> Members {
        Members::of(&self.group).await
    }

    /// Admits a server to the group with this number. Returns the group's id, and the number that the server really
    /// has, since an earlier request may have admitted it already. The server is first granted the cluster key, as in a
    /// real cluster.
    pub(crate) async fn admit(
        &self,
        number: u64,
        member: Member,
    ) -> Result<Result<(u64, String), MembershipError>, Rejection> {
        if let Some(key) = &self.read().await?.secrets.key {
            let public = "A".repeat(43) + "=";
            let public = public.parse().map_err(|_| self.refusal(ProposeError::Unknown))?;
            let grant = Grant { public, sealed: SealedClusterKey::from_text("") };
            let step = SecretStep::Grant { server: member.name.clone(), key: key.id.clone(), grant };
            self.propose(&Command::Secret { at: self.clock.now(), step }).await?;
        }
        let admitted = self.change(self.group.add(number, member).await)?;
        Ok(admitted.map(|number| (number, self.group.group_name().to_owned())))
    }

    /// Returns the result of a membership change, or a rejection if another server is the leader.
    pub(crate) fn change<T>(
        &self,
        changed: Result<T, MembershipError>,
    ) -> Result<Result<T, MembershipError>, Rejection> {
        match changed {
            Err(MembershipError::NotLeader) => Err(self.refusal(ProposeError::NotLeader)),
            changed => Ok(changed),
        }
    }

    /// Handles a heartbeat like the server's real API.
    pub(crate) async fn heartbeat(&self, node: &Name, heartbeat: Heartbeat) -> Result<Reply, Rejection> {
        let result = self.leading.heartbeat(node, heartbeat).await;
        result.map_err(|error| self.refusal(error))?;
        let fence = self.promise(node).await;
        let generation =
            self.group.state().await.nodes.get(node).map_or(GenerationNumber::NONE, |record| record.generation);
        Ok(Reply { generation, fence, servers: self.roster().await.revision, server: self.number })
    }

    /// Returns the singleton lease for a node that has just sent a heartbeat. If `kept_promises` is false, this is much longer than the
    /// server will wait.
    async fn promise(&self, node: &Name) -> Option<Duration> {
        let fence = self.leading.grant_lease(node).await.ok()?.fence;
        let more = if self.setup.kept_promises { 1 } else { 100 };
        fence.map(|fence| fence.duration() * more)
    }

    /// Returns a node's newest generation.
    pub(crate) async fn plan(&self, node: &Name) -> Result<Option<Generation>, Rejection> {
        Ok(self.read().await?.offered_config(node))
    }

    /// Returns the values of the secrets in a node's config, by version. They are not encrypted here.
    pub(crate) async fn secrets(&self, node: &Name) -> Result<BTreeMap<SecretVersion, String>, Rejection> {
        let state = self.read().await?;
        let given = view::secrets_of(&state, node).into_iter();
        Ok(given.map(|(number, (_, version))| (number, version.sealed.value.clone())).collect())
    }

    /// Returns the current state, by a linearizable read.
    pub(crate) async fn read(&self) -> Result<Arc<State>, Rejection> {
        self.state(self.setup.confirmed_reads).await
    }

    async fn state(&self, confirmed: bool) -> Result<Arc<State>, Rejection> {
        match confirmed {
            true => self.group.current_state().await.map_err(|error| self.refusal(error)),
            false if self.leads() => Ok(self.group.state().await),
            false => Err(self.refusal(ProposeError::NotLeader)),
        }
    }

    /// Proposes a command, and returns once it is committed.
    pub(crate) async fn propose(&self, command: &Command) -> Result<Applied, Rejection> {
        self.group.propose(command.clone()).await.map_err(|error| self.refusal(error))
    }

    /// True if this server believes that it is the leader.
    pub(crate) fn leads(&self) -> bool {
        matches!(*self.group.leader().borrow(), Leader::Me(_))
    }

    fn refusal(&self, error: ProposeError) -> Rejection {
        let leader = match &*self.group.leader().borrow() {
            Leader::Other(member) => Some(member.api.clone()),
            Leader::Me(_) | Leader::Unknown => None,
        };
        Rejection { error, leader }
    }
}

/// Returns the name of a server.
pub(crate) fn server_name(number: usize) -> String {
    format!("s{}", number + 1)
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("number", &self.number)
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}
