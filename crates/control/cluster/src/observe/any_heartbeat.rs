//! Property test: an arbitrary heartbeat is either rejected, or truncated and sanitized before it is stored.

use std::sync::{Arc, LazyLock};

use icefield_api::{FullDisk, Heartbeat, LogSinkFailure, ReplicaState, SystemReport};
use icefield_pki::CertificateAuthority;
use proptest::prelude::*;
use serde_json::Value;

use super::sample::{heartbeat, report};
use super::{Observations, check_advertised_address, registration};
use crate::State;
use crate::state::sample::{Sample, name, spec, time};

/// A cluster with certificates and the node n1.
static STATE: LazyLock<State> = LazyLock::new(|| {
    let mut state = Sample::with(&["n1"], &spec(&["n1", "n2"], &[("web", "a", 1)])).state;
    let authority = CertificateAuthority::create(&name("test"), time(1_700_000_000_000)).unwrap();
    let record = icefield_secrets::ClusterKey::generate().unwrap().seal_ca(&authority).unwrap();
    Arc::make_mut(&mut state.trust).authorities.push(record);
    state
});

/// A heartbeat with all fields set.
fn whole() -> Heartbeat {
    let replica = report("web/0", "a", ReplicaState::Healthy, 5);
    Heartbeat {
        api: "https://10.0.0.1:7800".parse().ok(),
        cache: "https://10.0.0.1:7801".parse().ok(),
        preparing: vec!["web/0".parse().unwrap()],
        endpoints: [(name("db"), None)].into(),
        problems: vec![icefield_api::NodeProblem::new(icefield_api::NodeProblemKind::FirewallFailed, "a detail")],
        disk: Some(FullDisk::new(5 << 20, "/data".as_ref())),
        foreign_ports: vec![20_000],
        killed: Vec::new(),
        log_sinks: vec![LogSinkFailure::none("central".parse().unwrap())],
        archived_logs: vec!["web/1".parse().unwrap()],
        demand: vec!["web".parse().unwrap()],
        boot: Some("1b4e28ba".into()),
        directory: Some([2_049, 17]),
        copies: Vec::new(),
        backups: Vec::new(),
        system: Some(SystemReport { message: "why".into(), drift: vec!["a link".into()], ..SystemReport::default() }),
        ..heartbeat(vec![replica])
    }
}

/// Collects the JSON pointers of all values.
fn paths(value: &Value, at: &str, all: &mut Vec<String>) {
    all.push(at.to_owned());
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                paths(value, &format!("{at}/{}", key.replace('/', "~1")), all);
            }
        }
        Value::Array(list) => {
            for (key, value) in list.iter().enumerate() {
                paths(value, &format!("{at}/{key}"), all);
            }
        }
        _ => {}
    }
}

/// Arbitrary JSON values, hostile ones among them.
fn anything() -> impl Strategy<Value = Value> {
    let words = vec![
        "",
        "web/0",
        "n2",
        "exec",
        "user:*",
        "10.0.0.2",
        "[::1]",
        "127.0.0.1;\n}\nload_module /tmp/evil.so;\n#",
        "https://10.0.0.1:1/x?",
        "https://evil.example",
        "http://127.0.0.1:8899",
        "\u{1b}]0;title\u{7}\u{9b}2J\u{202e}",
        "18446744073709551616",
    ];
    let text = prop_oneof![prop::sample::select(words).prop_map(str::to_owned), "\\PC{0,30}"].boxed();
    prop_oneof![
        text.clone().prop_map(Value::from),
        (text.clone(), 0..300_usize).prop_map(|(text, times)| Value::from(text.repeat(times))),
        (text, 0..300_usize).prop_map(|(text, times)| Value::from(vec![text.repeat(40); times])),
        any::<u64>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        any::<bool>().prop_map(Value::from),
        Just(Value::Null),
    ]
}

#[test]
fn the_whole_heartbeat_is_taken() {
    let mut sent: Heartbeat = serde_json::from_value(serde_json::to_value(whole()).unwrap()).unwrap();
    check_advertised_address(&STATE, &name("n1"), &mut sent, "10.0.0.1").unwrap();
    assert_eq!(sent, whole());
}

proptest! {
    #[test]
    fn whatever_is_kept_of_a_node_is_short_and_plain(
        changes in prop::collection::vec((any::<prop::sample::Index>(), anything()), 1..4),
        from in prop::sample::select(vec!["10.0.0.1", "::ffff:10.0.0.9", "unknown"]),
    ) {
        let mut sent = serde_json::to_value(whole()).unwrap();
        for (at, new) in changes {
            let mut all = Vec::new();
            paths(&sent, "", &mut all);
            *sent.pointer_mut(&all[at.index(all.len())]).unwrap() = new;
        }
        let Ok(mut sent) = serde_json::from_value::<Heartbeat>(sent) else { return Ok(()) };
        let node = name("n1");
        if check_advertised_address(&STATE, &node, &mut sent, from).is_err() {
            return Ok(());
        }
        let kept = serde_json::to_value(&sent).unwrap();
        let mut all = Vec::new();
        paths(&kept, "", &mut all);
        for text in all.iter().filter_map(|path| kept.pointer(path)?.as_str()) {
            prop_assert!(!text.chars().any(char::is_control), "{text:?}");
        }
        let length = kept.to_string().len();
        prop_assert!(length < 250_000, "{length} bytes");
        let hosts = [&sent.api, &sent.cache].map(|url| url.as_ref().map(|url| url.host().to_string()));
        for host in hosts.into_iter().flatten() {
            prop_assert!(host == *sent.address || from.ends_with(&host), "{host}");
        }
        let mut seen = Observations::new(time(0));
        seen.heartbeat(&node, whole(), time(0));
        let _ = registration(&STATE, &node, &sent, time(1));
        seen.heartbeat(&node, sent, time(1));
        let _ = seen.take_notes(&STATE, time(2));
    }
}
