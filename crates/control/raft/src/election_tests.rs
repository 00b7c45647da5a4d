//! Tests of elections among three servers, in virtual time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use icefield_cluster::Command;
use icefield_spec::Timestamp;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::{
    DirectoryDisk, Group, GroupConfig, InitialMembers, Leader, Member, Message, ProposeError, Start, Timings,
    Transport, TransportError,
};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The servers, and the time that messages to each take. A server with `Duration::MAX` is cut off.
#[derive(Default)]
struct Links {
    groups: BTreeMap<String, Arc<Group>>,
    delays: BTreeMap<String, Duration>,
    /// A server that accepts no connections, but still makes them.
    unreachable: Option<&'static str>,
}

/// The transport of one server.
struct Link(&'static str, Arc<Mutex<Links>>);

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl Transport for Link {
    fn send_rpc(&self, message: Message, limit: Duration) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let links = self.1.lock();
        let delay = |name: &str| links.delays.get(name).copied().unwrap_or_default();
        let group = links.groups.get(&message.to.name).cloned();
        let delay = delay(self.0).max(delay(&message.to.name));
        let group = group.filter(|group| Some(group.name()) != links.unreachable);
        let delivery = tokio::spawn(async move {
            sleep(delay).await;
            group?.handle_rpc(message.rpc, &message.group, &message.to.name, message.body.concat().into()).await.ok()
        });
        Box::pin(async move {
            let response = timeout(limit, delivery).await.ok().and_then(Result::ok).flatten();
            response.map(Bytes::from).ok_or_else(|| TransportError { to: String::new(), reason: "no answer".into() })
        })
    }
}

/// Three servers that have elected the first.
struct TestCluster {
    links: Arc<Mutex<Links>>,
    _home: TempDir,
}

impl TestCluster {
    async fn start() -> Self {
        let links = Arc::<Mutex<Links>>::default();
        let home = tempfile::tempdir().unwrap();
        for name in NAMES {
            let config = GroupConfig {
                name: name.into(),
                start: Start::Form(InitialMembers::new(NAMES.map(|name| Member::new(name, name)).into())),
                disk: Arc::new(DirectoryDisk::open(home.path().join(name)).unwrap()),
                transport: Arc::new(Link(name, Arc::clone(&links))),
                timings: Timings::default(),
            };
            let group = Arc::new(Group::start(config).await.unwrap());
            links.lock().groups.insert(name.into(), group);
        }
        sleep(Duration::from_secs(1)).await;
        let three = Self { links, _home: home };
        assert!(matches!(three.leader_of("a"), Leader::Me(_)));
        three
    }

    fn group(&self, name: &str) -> Arc<Group> {
        Arc::clone(&self.links.lock().groups[name])
    }

    fn leader_of(&self, name: &str) -> Leader {
        self.group(name).leader().borrow().clone()
    }

    fn delay(&self, name: &str, delay: Duration) {
        self.links.lock().delays.insert(name.into(), delay);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_cut_off_knows_no_leader_meanwhile_and_does_not_unseat_it() {
    let three = TestCluster::start().await;
    let before = three.leader_of("a");
    three.delay("c", Duration::MAX);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(three.leader_of("c"), Leader::Unknown);
    three.delay("c", Duration::ZERO);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(three.leader_of("a"), before);
    assert!(matches!(three.leader_of("c"), Leader::Other(leader) if leader.name == "a"));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_is_replaced_within_a_second() {
    let three = TestCluster::start().await;
    three.delay("a", Duration::MAX);
    sleep(Duration::from_secs(1)).await;
    assert!(["b", "c"].iter().any(|name| matches!(three.leader_of(name), Leader::Me(_))));
}

#[tokio::test(start_paused = true)]
async fn followers_that_respond_after_three_heartbeats_still_commit_and_keep_their_leader() {
    let three = TestCluster::start().await;
    let before = three.leader_of("a");
    three.delay("a", Timings::default().heartbeat * 3);
    for _ in 0..10 {
        three.group("a").propose(Command::Note { at: Timestamp::EPOCH, notes: Vec::new() }).await.unwrap();
    }
    assert_eq!(three.leader_of("a"), before);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_accepts_no_connections_is_replaced_within_fifteen_seconds_and_disturbs_nobody() {
    let three = TestCluster::start().await;
    let first = three.leader_of("a");
    sleep(Duration::from_secs(30)).await;
    assert_eq!(three.leader_of("a"), first);
    three.links.lock().unreachable = Some("a");
    sleep(Duration::from_secs(15)).await;
    let after = NAMES.map(|name| three.leader_of(name));
    assert!(matches!(after, [Leader::Unknown, Leader::Me(_), _] | [Leader::Unknown, _, Leader::Me(_)]), "{after:?}");
    sleep(Duration::from_secs(30)).await;
    assert_eq!(NAMES.map(|name| three.leader_of(name)), after);
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_stalls_again_and_again_holds_no_election_until_its_leader_is_gone() {
    let three = TestCluster::start().await;
    let before = three.leader_of("a");
    // The leader is the last to recover from each stall.
    for stall in [500, 2_000, 700, 60_000, 900].map(Duration::from_millis) {
        three.delay("a", Duration::from_millis(500));
        tokio::time::advance(stall).await;
        sleep(Duration::from_millis(400)).await;
        three.delay("a", Duration::ZERO);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(three.leader_of("a"), before, "after a stall of {stall:?}");
    }
    three.delay("a", Duration::MAX);
    sleep(Duration::from_secs(4)).await;
    assert!(["b", "c"].iter().any(|name| matches!(three.leader_of(name), Leader::Me(_))));
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_says_that_a_command_was_not_applied() {
    let three = TestCluster::start().await;
    three.delay("a", Duration::MAX);
    sleep(Duration::from_secs(1)).await;
    let proposed = three.group("a").propose(Command::Note { at: Timestamp::EPOCH, notes: Vec::new() }).await;
    assert_eq!(proposed, Err(ProposeError::Unconfirmed));
}
