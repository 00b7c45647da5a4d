//! Tests of the HTTP API's responses, also to bad requests.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use icefield_api::{
    ApplyRequest, ErrorCode, EventKind, NodeAction, NodeState, OPERATIONS, RebalanceRequest, RebalanceStart,
    StateVersion, Status,
};
use icefield_placement::{Assignment, Change, ChangeKind};

use crate::harness::{Group, credentials, error_body, heartbeat, http, request, token, two_replicas_placed};

fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
    text.parse().unwrap()
}

/// Sends a request, and returns the response's status and body.
async fn send(url: String, method: &str, body: Option<Vec<u8>>) -> (u16, String) {
    let mut request = http().request(method.parse().unwrap(), url);
    if let Some(body) = body {
        request = request.body(body);
    }
    let response = request.timeout(Duration::from_secs(120)).send().await.unwrap();
    let status = response.status().as_u16();
    // A stream of events has no end.
    let is_stream = response.headers().get("content-type").is_some_and(|kind| kind == "text/event-stream");
    (status, if is_stream { String::new() } else { response.text().await.unwrap() })
}

#[test]
fn bad_requests_are_told_what_is_wrong() {
    let group = Group::start(3);
    let leader = group.leader();
    let spec = serde_json::to_value(crate::harness::spec(2)).unwrap();
    let mut broken = spec.clone();
    broken["services"]["web"]["unit"]["run"]["command"] = serde_json::json!([]);
    let mut large = spec.clone();
    large["services"]["web"]["replicas"] = 5_000.into();
    let apply = |spec: &serde_json::Value| Some(serde_json::json!({ "spec": spec }).to_string().into_bytes());
    let deep = || Some(format!("{{\"spec\": {}1{}}}", "[".repeat(100_000), "]".repeat(100_000)).into_bytes());
    let layout = |solver: &str, node: i64| {
        let basis = serde_json::json!({"version": u64::MAX, "ahead": "0s", "expected": {}});
        Some(serde_json::json!({"basis": basis, "solver": solver, "layout": [node]}).to_string().into_bytes())
    };
    let cases = [
        ("POST", "/v1/apply", None, ErrorCode::Invalid, "invalid request body: EOF"),
        ("POST", "/v1/apply", Some(b"{".to_vec()), ErrorCode::Invalid, "line 1 column 1"),
        ("POST", "/v1/apply", Some(vec![0xff; 100]), ErrorCode::Invalid, "line 1 column 1"),
        ("POST", "/v1/apply", Some(b"{\"spec\": {}}".to_vec()), ErrorCode::Invalid, "missing field"),
        ("POST", "/v1/apply", Some(b"{\"spec\": {}, \"x\": 1}".to_vec()), ErrorCode::Invalid, "column"),
        ("POST", "/v1/apply", deep(), ErrorCode::Invalid, "column"),
        ("POST", "/v1/apply", apply(&broken), ErrorCode::InvalidSpec, "the spec has 1 error"),
        ("POST", "/v1/plan", apply(&broken), ErrorCode::InvalidSpec, "the spec has 1 error"),
        ("POST", "/v1/apply", apply(&large), ErrorCode::Unplaced, "web/80 to web/4999: cpu excludes 2 nodes"),
        ("POST", "/v1/nodes/n1", Some(b"\"explode\"".to_vec()), ErrorCode::Invalid, "explode"),
        ("POST", "/v1/nodes/n1", Some(b"\"drain\"".to_vec()), ErrorCode::NotFound, "node n1 not found"),
        ("POST", "/v1/nodes/N_1", Some(b"\"drain\"".to_vec()), ErrorCode::Invalid, "invalid name"),
        ("POST", "/v1/nodes/n1/heartbeat", Some(b"[]".to_vec()), ErrorCode::Invalid, "must not be a JSON array"),
        ("POST", "/v1/ca", Some(b" []".to_vec()), ErrorCode::Invalid, "must not be a JSON array"),
        ("GET", "/v1/nodes/n1/config?after=x", None, ErrorCode::Invalid, "after"),
        ("GET", "/v1/status?afer=1", None, ErrorCode::Invalid, "afer"),
        ("GET", "/v1/services/web/explain", None, ErrorCode::NotFound, "service web not found"),
        ("GET", "/v1/services/web/replicas/0/logs", None, ErrorCode::NotFound, "web/0"),
        ("GET", "/v1/services/web/replicas/-1/logs", None, ErrorCode::Invalid, "-1"),
        ("POST", "/v1/rebalance", Some(b"{}".to_vec()), ErrorCode::Conflict, "no spec has been applied yet"),
        ("POST", "/v1/rebalance", Some(b"{\"seconds\": 0}".to_vec()), ErrorCode::Invalid, "must be from 1 to 60"),
        ("POST", "/v1/rebalance", Some(b"{\"seconds\": 61}".to_vec()), ErrorCode::Invalid, "must be from 1 to 60"),
        ("POST", "/v1/rebalance", Some(b"{\"moves\": -1}".to_vec()), ErrorCode::Invalid, "column"),
        ("POST", "/v1/rebalance/problem", Some(b"{}".to_vec()), ErrorCode::Conflict, "no spec has been applied yet"),
        ("POST", "/v1/rebalance/problem", Some(b"{\"ahead\": \"25h\"}".to_vec()), ErrorCode::Invalid, "at most"),
        ("POST", "/v1/rebalance/layout", layout("mine", 0), ErrorCode::Conflict, "the layout is stale"),
        ("POST", "/v1/rebalance/layout", layout("mine", -1), ErrorCode::Invalid, "column"),
        ("POST", "/v1/rebalance/layout", layout("My Own", 0), ErrorCode::Invalid, "column"),
        ("POST", "/v1/rebalance/start", Some(b"{}".to_vec()), ErrorCode::Invalid, "missing field"),
        ("DELETE", "/v1/spec", None, ErrorCode::MethodNotAllowed, "/v1/spec does not allow DELETE"),
        ("GET", "/v2/status", None, ErrorCode::NotFound, "path /v2/status not found"),
    ];
    for (method, path, body, code, words) in cases {
        for at in [leader, (leader + 1) % 3] {
            let (status, text) = group.block_on(send(format!("{}{path}", group.url(at)), method, body.clone()));
            let error = error_body(&text);
            assert_eq!((error.code, status), (code, code.status()), "{method} {path}: {text}");
            assert!(text.contains(words), "{method} {path}: {text}");
            assert!(text.len() < 10_000, "{method} {path}: {} bytes", text.len());
        }
    }
    let status = group.block_on(group.client().status(None, Duration::ZERO)).unwrap();
    assert_eq!(status.cluster, None, "nothing of that was applied");
}

#[test]
fn every_operation_is_served() {
    let group = Group::start(1);
    group.leader();
    for operation in OPERATIONS {
        let path = operation.path.replace("{service}", "web").replace("{node}", "n1").replace("{index}", "0");
        let body = operation.request.map(|_| b"{}".to_vec());
        let (status, text) = group.block_on(send(format!("{}{path}", group.url(0)), operation.method.as_str(), body));
        assert_ne!(status, 405, "{} {path}", operation.method);
        assert!(!text.contains("not found; see /v1/openapi.json"), "{} {path}: {text}", operation.method);
    }
    let (status, text) = group.block_on(send(format!("{}/v1/openapi.json", group.url(0)), "GET", None));
    assert_eq!(status, 200);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), icefield_api::openapi());
    assert_eq!(group.block_on(send(format!("{}/healthz", group.url(0)), "GET", None)), (200, "ok".into()));
}

#[test]
fn without_the_token_nothing_is_answered() {
    let group = Group::start(1);
    let url = group.url(0);
    let outsider = icefield_client::Http::new(Default::default(), None).client();
    let paths = OPERATIONS.iter().map(|operation| (operation.method.as_str(), operation.path)).chain([
        ("GET", "/healthz"),
        ("GET", "/v1/openapi.json"),
        ("GET", "/nothing"),
        ("DELETE", "/healthz"),
        ("POST", "/raft/append"),
        ("POST", "/raft/vote"),
    ]);
    for (method, path) in paths {
        let request = |headers: &[(&str, &str)]| {
            let request = outsider.request(method.parse().unwrap(), format!("{url}{path}"));
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)).send()
        };
        let bearer = format!("Bearer {}", token().reveal());
        let forwarded = [("icefield-forwarded", "1"), ("icefield-peer", r#"{"from":"x","presented":"plain"}"#)];
        let rebound = [("host", "evil.example"), ("authorization", &*bearer)];
        let foreign = [("origin", "http://evil.example"), ("authorization", &*bearer)];
        for (headers, expected) in [(&[][..], 401), (&forwarded, 401), (&rebound, 403), (&foreign, 403)] {
            let status = group.block_on(request(headers)).unwrap().status();
            assert_eq!(status, expected, "{method} {path} {headers:?}");
        }
    }
}

#[test]
fn what_is_too_large_or_never_ends_harms_nobody() {
    let group = Group::start(1);
    group.leader();
    let connect = || {
        let stream = TcpStream::connect(group.configs[0].listen).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream
    };
    let post = format!("POST /v1/apply HTTP/1.1\r\n{}", credentials());
    // Connections that send half a head, half a body, nothing at all, and something that is not HTTP.
    let half_body = format!("{post}Content-Length: 100\r\n\r\n{{\"spec\":");
    let halves: [&[u8]; 4] =
        [b"POST /v1/apply HTTP/1.1\r\nHost: x\r\nContent-", half_body.as_bytes(), b"", b"\x16\x03\x01\x02\x00\x01\x00"];
    let open: Vec<TcpStream> = halves
        .iter()
        .map(|half| {
            let mut stream = connect();
            stream.write_all(half).unwrap();
            stream
        })
        .collect();
    let mut stream = connect();
    stream.write_all(format!("{post}Content-Length: 99999999999\r\n\r\n").as_bytes()).unwrap();
    let mut response = [0; 4_096];
    let length = stream.read(&mut response).unwrap();
    let response = String::from_utf8_lossy(&response[..length]);
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    assert!(response.contains("the request body is larger than 64 MiB"), "{response}");
    // Without a Content-Length, the server notices only when it has read too much.
    let chunks = futures_util::stream::iter((0..66).map(|_| Ok::<_, std::io::Error>(vec![b' '; 1 << 20])));
    let endless = http().post(format!("{}/v1/apply", group.url(0)));
    let response = group.block_on(endless.body(reqwest::Body::wrap_stream(chunks)).send());
    // The server may close the connection before all is sent.
    assert!(response.is_err() || response.is_ok_and(|response| response.status() == 413));
    group.block_on(group.client().apply(&request(1))).unwrap();
    drop(open);
}

#[test]
fn a_watch_waits_for_what_is_new_and_no_longer_than_asked() {
    let group = Group::start(3);
    let leader = group.leader();
    group.block_on(async {
        let client = group.client_of((leader + 1) % 3);
        let first = client.status(None, Duration::ZERO).await.unwrap();
        let started = Instant::now();
        let events = client.events(Some(1_000_000), Duration::from_millis(300)).await.unwrap();
        assert!(events.events.is_empty());
        // Had the server waited for its own limit, the request would have timed out.
        assert!(started.elapsed() >= Duration::from_millis(300), "{:?}", started.elapsed());
        let other = client.clone();
        let index = first.index;
        let waiting = tokio::spawn(async move { other.status(Some(index), Duration::from_secs(30)).await });
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(!waiting.is_finished() || first.leader.is_some());
        let applied = client.apply(&request(0)).await.unwrap();
        let mut seen = waiting.await.unwrap().unwrap();
        assert!(seen.index > first.index);
        while seen.revision != Some(applied.revision) {
            let next = client.status(Some(seen.index), Duration::from_secs(10)).await.unwrap();
            assert!(next.index > seen.index, "a watch answered in vain");
            seen = next;
        }
        let events = client.events(None, Duration::ZERO).await.unwrap().events;
        assert!(events.iter().any(|event| event.kind == EventKind::Leader), "{events:?}");
        assert!(events.iter().any(|event| event.kind == EventKind::Apply), "{events:?}");
        assert!(events.is_sorted_by_key(|event| event.number));
    });
}

#[test]
fn nodes_join_get_their_plans_and_are_lost() {
    let group = Group::start(3);
    group.leader();
    group.block_on(async {
        let client = group.client();
        let n1 = name("n1");
        let n2 = name("n2");
        assert_eq!(client.node_config(&n1, None, Duration::ZERO).await.unwrap(), None);
        client.apply(&ApplyRequest::unconditional(crate::harness::spec(2))).await.unwrap();
        let reply = client.heartbeat(&n1, &heartbeat()).await.unwrap();
        assert!(reply.interval < reply.lease);
        client.heartbeat(&n2, &heartbeat()).await.unwrap();
        // From now on only n1 sends heartbeats.
        let beats = tokio::spawn({
            let client = client.clone();
            let n1 = n1.clone();
            async move {
                loop {
                    client.heartbeat(&n1, &heartbeat()).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        });
        let mut status = client.status(None, Duration::ZERO).await.unwrap();
        let state = |status: &Status, name: &str| status.nodes.iter().find(|node| node.name == name).unwrap().state;
        while state(&status, "n2") != NodeState::Lost {
            status = client.status(Some(status.index), Duration::from_secs(10)).await.unwrap();
        }
        assert_eq!(state(&status, "n1"), NodeState::Ready);
        // Now both replicas move to n1.
        let mut number = None;
        loop {
            let plan = client.node_config(&n1, number, Duration::from_secs(10)).await.unwrap().expect("n1 has a plan");
            assert!(Some(plan.number) > number, "waited in vain for both replicas");
            if plan.config.replicas.len() == 2 {
                break;
            }
            number = Some(plan.number);
        }
        let status = client.node(&n1, NodeAction::Cordon).await.unwrap();
        assert_eq!(status.state, NodeState::Cordoned);
        let explained = client.explain(&name("web")).await.unwrap();
        assert_eq!(explained.replicas.len(), 2);
        assert!(client.endpoints(&name("web")).await.unwrap().endpoints.is_empty(), "nobody said that any serves");
        beats.abort();
    });
}

#[test]
fn a_better_layout_is_started_by_its_version_and_stopped() {
    let group = Group::start_steady(3);
    let leader = group.leader();
    group.block_on(async {
        let status = two_replicas_placed(&group).await;
        let client = group.client_of((leader + 1) % 3);
        // No replica ever runs, so the first rollout never ends.
        let asked = client.rebalance(&RebalanceRequest::default()).await.unwrap_err().to_string();
        assert_eq!(asked, "a rollout of web is in progress; try again when it is done");
        let replica = &status.services[0].replicas[0];
        let from = replica.node.clone().unwrap();
        let to: icefield_spec::Name = if from == "n1" { name("n2") } else { name("n1") };
        let to = Assignment { node: to, revision: replica.revision.unwrap(), ports: Default::default() };
        let kind = ChangeKind::Move { from, to };
        let change = Change { replica: "web/0".parse().unwrap(), kind, reason: "a better layout".into() };
        let start = |version| RebalanceStart {
            reservations: Vec::new(),
            version: StateVersion::new(version),
            changes: vec![change.clone()],
        };
        let late = client.rebalance_start(&start(1)).await.unwrap_err().to_string();
        assert!(late.contains("have changed since this was proposed"), "{late}");
        let started = client.rebalance_start(&start(u64::MAX)).await.unwrap().rebalance.unwrap();
        assert_eq!((started.moves, started.left), (1, 1));
        let second = client.rebalance_start(&start(u64::MAX)).await.unwrap_err().to_string();
        assert!(second.contains("a rebalance is already in progress"), "{second}");
        assert_eq!(client.status(None, Duration::ZERO).await.unwrap().rebalance, Some(started));
        assert_eq!(client.rebalance_stop().await.unwrap().rebalance, None);
        assert_eq!(client.rebalance_stop().await.unwrap().rebalance, None, "also when there is none");
        let events = client.events(None, Duration::ZERO).await.unwrap().events;
        assert!(
            events.iter().any(|event| event.message == "aborted with 1 of 1 moves remaining: stopped"),
            "{events:?}"
        );
        let mut wrong = start(u64::MAX);
        wrong.changes.push(change);
        assert!(client.rebalance_start(&wrong).await.is_err(), "one replica twice");
    });
}

#[test]
fn logs_come_from_the_agent_as_it_sends_them() {
    let group = Group::start_steady(3);
    let leader = group.leader();
    group.block_on(async {
        let agent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = format!("http://{}", agent.local_addr().unwrap());
        // The agent is asked with its own node's token: whoever listens there must not get the cluster's.
        let serve = |uri: axum::http::Uri, headers: axum::http::HeaderMap| async move {
            let shown = headers["authorization"].to_str().unwrap().strip_prefix("Bearer ").unwrap().to_owned();
            let node = ["n1", "n2"].into_iter().find(|node| token().of_node(node).reveal() == shown);
            format!("{} asked for {uri}\n", if node.is_some() { "rightly" } else { "wrongly" })
        };
        tokio::spawn(async move { axum::serve(agent, axum::Router::new().fallback(serve)).await });
        let client = group.client_of((leader + 1) % 3);
        client.apply(&request(1)).await.unwrap();
        for node in ["n1", "n2"] {
            let heartbeat = icefield_api::Heartbeat { api: api.parse().ok(), ..heartbeat() };
            client.heartbeat(&name(node), &heartbeat).await.unwrap();
        }
        let mut last = 0;
        while client.status(Some(last), Duration::from_secs(5)).await.is_ok_and(|status| {
            last = status.index;
            status.services[0].replicas.first().is_none_or(|replica| replica.node.is_none())
        }) {}
        let path = "/v1/services/web/replicas/0/logs?tail=5&follow=false";
        let (status, text) = send(format!("{}{path}", client.servers()[0]), "GET", None).await;
        assert_eq!((status, &*text), (200, "rightly asked for /v1/replicas/web/0/logs?follow=false&tail=5\n"));
    });
}
