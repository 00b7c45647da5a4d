//! Tests generations: newer ones are applied, older ones are refused, and the newest is kept.

use std::collections::BTreeMap;
use std::time::Duration;

use icefield_agent::{AgentError, Shutdown};
use icefield_api::{Endpoints, ReplicaState};
use icefield_plan::Endpoint;
use icefield_spec::{Port, ReplicaIndex};

use crate::fixture::{Fixture, exec, free_port, name, runs, sh, until};
use crate::runner::tests;

tests![
    an_older_generation_is_rejected,
    a_new_revision_replaces_the_old,
    a_port_change_replaces_the_replica,
    without_a_server_the_saved_generation_applies,
    the_agent_fails_over_from_an_unresponsive_server,
    endpoints_are_written_before_the_start_and_kept_current,
    a_data_directory_belongs_to_one_agent_and_one_node,
];

async fn an_older_generation_is_rejected() {
    let mut fixture = Fixture::running().await;
    let unit = exec(&["sleep", "1000"]);
    fixture.want(5, &[("web/0", &unit)]);
    let pid = fixture.healthy("web/0").await;
    for restarted in [false, true] {
        fixture.want(3, &[]);
        let expected = "generation 3 rejected: this node has already applied generation 5";
        let beat = fixture
            .cluster
            .heartbeat(|beat| beat.problems.iter().any(|problem| problem.detail.contains(expected)))
            .await;
        assert_eq!(beat.generation.get(), 5);
        assert!(runs(pid), "restarted: {restarted}");
        fixture.shut_down(Shutdown::Leave).await;
        fixture.start().await;
    }
    fixture.want(6, &[]);
    fixture.gone("web/0").await;
    let beat = fixture.cluster.heartbeat(|beat| beat.generation.get() == 6).await;
    assert!(beat.problems.iter().all(|problem| problem.kind != icefield_api::NodeProblemKind::ConfigRejected));
    assert!(!runs(pid));
}

async fn a_new_revision_replaces_the_old() {
    let fixture = Fixture::running().await;
    let alone = fixture.path("alone");
    // The program reports if another one of its kind runs at the same time.
    let unit = |version: u32| {
        sh(&format!(
            "trap 'sleep 0.2; rmdir {0}; exit' TERM; mkdir {0} || echo two at once; echo version {version}; \
             while :; do sleep 0.02; done",
            alone.display()
        ))
    };
    let old = unit(1);
    let new = unit(2);
    fixture.want(1, &[("web/0", &old)]);
    let before = fixture.healthy("web/0").await;
    fixture.want(2, &[("web/0", &new)]);
    fixture.report("web/0", |report| report.state == ReplicaState::Stopping && report.revision == old.revision()).await;
    let after = fixture
        .report("web/0", |report| report.state == ReplicaState::Healthy && report.revision == new.revision())
        .await;
    assert_ne!(after.pid, Some(before));
    assert_eq!((after.restarts, after.message), (0, None), "being replaced is no failure");
    let log = std::fs::read_to_string(fixture.replica_path("web/0", "log")).unwrap();
    // The shell also reports the signal.
    let output: Vec<&str> = log.lines().filter(|line| *line != "Terminated").collect();
    assert_eq!(output, ["version 1", "version 2"]);
}

async fn a_port_change_replaces_the_replica() {
    let fixture = Fixture::running().await;
    let mut unit = sh("echo $PORT_HTTP; sleep 1000");
    unit.ports = BTreeMap::from([(name("http"), Port::Dynamic)]);
    let old = free_port();
    let new = free_port();
    fixture.want_with_ports(1, &[("web/0", &unit, &[("http", old)])]);
    let before = fixture.healthy("web/0").await;
    fixture.want_with_ports(2, &[("web/0", &unit, &[("http", new)])]);
    fixture.report("web/0", |report| report.pid.is_some_and(|pid| pid != before)).await;
    fixture.healthy("web/0").await;
    let log = std::fs::read_to_string(fixture.replica_path("web/0", "log")).unwrap();
    assert_eq!(log, format!("{old}\n{new}\n"));
}

async fn without_a_server_the_saved_generation_applies() {
    let mut fixture = Fixture::running().await;
    let started = fixture.path("started");
    let unit = sh(&format!("echo >> {}; sleep 1000", started.display()));
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    fixture.shut_down(Shutdown::Stop).await;
    fixture.cluster.stop();
    fixture.start().await;
    until("it was started again", || std::fs::read_to_string(&started).unwrap().lines().count() == 2).await;
}

async fn the_agent_fails_over_from_an_unresponsive_server() {
    let mut fixture = Fixture::new().await;
    // It accepts connections, like the kernel of a frozen server, but never answers.
    let unresponsive = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let mut config = fixture.config();
    config.timings.wait = Duration::from_secs(3_600);
    config.servers.insert(0, format!("http://{}", unresponsive.local_addr().unwrap()));
    fixture.start_with(config).await;
    fixture.want(1, &[("web/0", &exec(&["sleep", "1000"]))]);
    fixture.healthy("web/0").await;
}

async fn endpoints_are_written_before_the_start_and_kept_current() {
    let fixture = Fixture::running().await;
    let mut unit = sh("cat $ICEFIELD_ENDPOINTS/api.json; sleep 1000");
    unit.uses = vec![name("api")];
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let log = std::fs::read_to_string(fixture.replica_path("web/0", "log")).unwrap();
    assert_eq!(log, "[]\n");
    let ports = BTreeMap::from([(name("http"), 8080)]);
    let endpoint = Endpoint {
        index: ReplicaIndex::new(2),
        node: name("n2"),
        address: "10.0.0.2".into(),
        ports,
        protocols: BTreeMap::new(),
        zone: None,
        weight: None,
    };
    let endpoints = Endpoints::new(vec![endpoint.clone()]);
    fixture.cluster.set_endpoints(&name("api"), endpoints.clone());
    fixture.cluster.heartbeat(|beat| beat.endpoints.get("api") == Some(&Some(endpoints.revision))).await;
    let text = std::fs::read(fixture.data().join("endpoints/api.json")).unwrap();
    assert_eq!(serde_json::from_slice::<Vec<Endpoint>>(&text).unwrap(), [endpoint]);
}

async fn a_data_directory_belongs_to_one_agent_and_one_node() {
    let mut fixture = Fixture::running().await;
    let second = fixture.try_start().await;
    assert!(matches!(second, Err(AgentError::Running { .. })), "{second:?}");
    fixture.want(1, &[]);
    fixture.cluster.heartbeat(|beat| beat.generation.get() == 1).await;
    fixture.shut_down(Shutdown::Leave).await;
    let mut config = fixture.config();
    config.node = name("n2");
    let other = icefield_agent::Agent::start(config).await.map(drop).unwrap_err().to_string();
    assert!(other.contains("belongs to node n1, not to n2"), "{other}");
}
