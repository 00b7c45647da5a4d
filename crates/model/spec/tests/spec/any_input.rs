//! Checks that validation copes with any input: it ends, does not panic, and lists at most a hundred problems.

use icefield_spec::{Problems, Schedule, Spec, Timestamp};
use proptest::prelude::*;
use serde_json::{Value, json};

/// Returns a valid spec that uses most kinds of declarations.
fn whole() -> Value {
    let unit = json!({
        "run": {"kind": "exec", "command": ["serve", "--port=$PORT_HTTP", "$MODE"]}, "cpu": "100m", "memory": "64MiB",
        "ports": {"http": "dynamic", "rpc": {"fixed": 7000}}, "env": {"MODE": "fast"}, "uses": ["db"],
        "files": {"app.conf": {"mode": "0644", "content": {"kind": "template", "template": "{{ ports.http }} {{ env.MODE }}"}}},
        "health": {"probe": {"kind": "http", "port": "http", "path": "/"}},
    });
    let rules = json!({
        "require": {"zone": {"in": ["a", "b"], "not_in": ["c"]}}, "tolerate": ["gpu"], "anti_affinity": [{"service": "db"}],
        "spread": [{"label": "zone", "max": 2}], "prefer": [{"label": "zone", "value": "a", "weight": 10}],
    });
    let job = json!({"unit": {"run": {"kind": "exec", "command": ["true"]}, "cpu": "1", "memory": "1MiB"},
        "schedule": {"cron": "0 3 * * *"}});
    let machine = json!({"cpu": "4", "memory": "8GiB", "labels": {"zone": "a"}, "taints": ["gpu"]});
    json!({
        "schema": 1, "cluster": "c", "pools": {"p": {"count": 3, "machine": machine}}, "nodes": {"n": {"machine": machine}},
        "services": {"web": {"replicas": 3, "unit": unit, "rules": rules}, "db": {"replicas": 1, "unit": unit}},
        "jobs": {"report": job},
    })
}

/// Collects the paths of all values.
fn paths(value: &Value, at: &str, all: &mut Vec<String>) {
    all.push(at.to_owned());
    match value {
        Value::Object(map) => {
            map.iter().for_each(|(key, value)| paths(value, &format!("{at}/{}", key.replace('/', "~1")), all))
        }
        Value::Array(list) => {
            list.iter().enumerate().for_each(|(key, value)| paths(value, &format!("{at}/{key}"), all))
        }
        _ => {}
    }
}

/// Generates a value that may or may not fit into a spec.
fn anything() -> impl Strategy<Value = Value> {
    let words = prop::sample::select(vec![
        "",
        "a",
        "web",
        "db",
        "$",
        "$MODE",
        "${",
        "$$",
        "ä\u{0}\n",
        "-1",
        "18446744073709551616",
        "1e999",
        "0 0 31 2 *",
        "{{",
        "{% if %}",
        "{{ env.MODE }}",
        "9999999TiB",
        "../..",
        "/etc/passwd",
        "gpu",
        "node",
        "UTC",
    ]);
    let leaf = prop_oneof![
        words.prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        any::<bool>().prop_map(Value::from),
        (0_usize..3_000).prop_map(|length| Value::from("x".repeat(length))),
        (0_usize..3_000).prop_map(|length| Value::from(vec!["a"; length])),
        Just(Value::Null),
    ];
    leaf.prop_recursive(3, 10, 3, |inner| {
        let key = prop::sample::select(vec!["in", "kind", "a", "service", "web", "label", "text"]);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map(key, inner, 0..3)
                .prop_map(|map| map.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()),
        ]
    })
}

#[test]
fn the_whole_spec_is_good() {
    assert_eq!(Spec::from_json(&whole().to_string()).map(drop), Ok(()));
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn a_spec_with_anything_in_it_is_checked(changes in prop::collection::vec((any::<prop::sample::Index>(), anything()), 1..4)) {
        let mut spec = whole();
        for (at, new) in changes {
            let mut all = Vec::new();
            paths(&spec, "", &mut all);
            *spec.pointer_mut(&all[at.index(all.len())]).unwrap() = new;
        }
        if let Err(problems) = Spec::from_json(&spec.to_string()) {
            prop_assert!(!problems.is_empty() && problems.len() <= Problems::MAX_LISTED);
            prop_assert!(problems.lines().iter().all(|line| line.len() < 10_000));
        }
    }

    #[test]
    fn a_schedule_of_any_signs_is_read_or_refused(cron in "([0-9*/,A-Za-z-]{1,6} ){4}[0-9*/,A-Za-z-]{1,6}", at in any::<u64>()) {
        if let Ok(timetable) = (Schedule { cron, timezone: "Europe/Berlin".into() }).timetable() {
            let _ = timetable.next_run_after(Timestamp::from_millis(at));
            let _ = timetable.fields();
        }
    }

    #[test]
    fn a_template_of_any_words_is_read_or_refused(words in prop::collection::vec(prop::sample::select(WORDS.to_vec()), 0..40)) {
        let mut spec = whole();
        *spec.pointer_mut("/services/web/unit/files/app.conf/content/template").unwrap() = words.concat().into();
        let spec: Spec = serde_json::from_value(spec).unwrap();
        prop_assert!(spec.validate().len() <= Problems::MAX_LISTED);
    }
}

const WORDS: [&str; 28] = [
    "{{ ",
    " }}",
    "{% ",
    " %}",
    "{%- raw %}",
    "{% endraw %}",
    "{# ",
    " #}",
    "if ",
    "elif ",
    "else",
    "endif",
    "for x in ",
    "endfor",
    "set x = ",
    "endpoints.db.http",
    "env.MODE",
    "index",
    "x",
    ".",
    " + ",
    " ~ ",
    "[",
    "]",
    "(",
    ")",
    "\"a\"",
    "\n",
];
