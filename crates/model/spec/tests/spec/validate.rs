//! Tests the validation of specs that are submitted as JSON, without the checks of the Starlark language.

use icefield_spec::Spec;
use serde_json::{Value, json};

/// Returns a spec with one node and these services, merged with `more` fields.
fn spec(services: Value, more: Value) -> Value {
    let machine = json!({
        "cpu": "4", "memory": "8GiB", "resources": {"gpu": 2, "disk": "1TiB"},
        "labels": {"zone": "a", "generation": "5"}, "taints": ["gpu"],
    });
    let mut spec = json!({"schema": 1, "cluster": "c", "nodes": {"n": {"machine": machine}}, "services": services});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    spec
}

fn service(more: Value) -> Value {
    let unit = json!({"run": {"kind": "exec", "command": ["true"]}, "cpu": "100m", "memory": "64MiB"});
    let mut service = json!({"replicas": 3, "unit": unit});
    service.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    service
}

/// Returns all problems, one per line.
fn problems(spec: &Value) -> String {
    let problems = Spec::from_json(&spec.to_string()).err().unwrap_or_default();
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Returns the problems of a service with these rules.
fn of_rules(rules: Value) -> String {
    problems(&spec(json!({"web": service(json!({"rules": rules}))}), json!({})))
}

#[test]
fn conditions_that_no_label_can_fulfil() {
    let of = |condition: Value| of_rules(json!({"require": {"generation": condition}}));
    insta::assert_snapshot!(of(json!({})), @"services.web.require.generation: the condition is empty (remove it, or specify a value)");
    insta::assert_snapshot!(of(json!({"in": []})), @r#"services.web.require: "generation" has an empty list of values, so no node can match"#);
    insta::assert_snapshot!(of(json!({"exists": false, "at_least": 3})), @"services.web.require.generation: a label cannot be absent and have a value");
    insta::assert_snapshot!(of(json!({"exists": false, "in": ["5"]})), @"services.web.require.generation: a label cannot be absent and have a value");
    insta::assert_snapshot!(of(json!({"at_least": 7, "at_most": 3})), @"services.web.require.generation: the minimum 7 is greater than the maximum 3 (did you mean from 3 to 7?)");
    insta::assert_snapshot!(of(json!({"in": ["5", "6"], "not_in": ["6", "5", "7"]})), @"services.web.require.generation: no value satisfies in and not_in at once, so no node can match");
    insta::assert_snapshot!(of(json!({"in": ["5", "new"], "at_least": 6})), @"services.web.require.generation: no value satisfies in and the bounds at once, so no node can match");
    for good in [
        json!({"in": ["5", "6"], "not_in": ["6"]}),
        json!({"exists": true, "at_least": 5, "at_most": 5}),
        json!({"exists": false, "not_in": ["5"]}),
        json!({"in": ["5", "new"], "at_least": 4}),
    ] {
        assert_eq!(of(good.clone()), "", "{good}");
    }
}

#[test]
fn numbers_out_of_their_range() {
    let web = json!({"priority": -1001, "rules": {
        "move_cost": 10001,
        "prefer": [{"label": "zone", "value": "a", "weight": 101}],
        "spread": [{"label": "zone", "max": 0, "max_skew": 0, "min_domains": 0}, {"label": "node", "weight": 10001, "min_domains": 4}],
    }});
    let policy = json!({
        "balance": [{"resource": "cpu", "with": "memory", "amount": 2, "weight": 10001}],
        "soft_reserve": [{"resource": "memory", "weight": 10001}, {"resource": "memory", "weight": 1}],
    });
    insta::assert_snapshot!(problems(&spec(json!({"web": service(web)}), json!({"policy": policy}))));
}

#[test]
fn amounts_that_cannot_be_counted() {
    let huge = json!({"web": service(json!({}))});
    let mut huge = spec(huge, json!({}));
    huge["services"]["web"]["unit"]["resources"] = json!({"gpu": u64::MAX});
    huge["nodes"]["n"]["machine"]["resources"]["gpu"] = json!((1u64 << 60) + 1);
    insta::assert_snapshot!(problems(&huge), @"
    nodes.n.resources.gpu: 1152921504606846977 is too large; the limit is 1152921504606846976
    services.web.resources.gpu: 18446744073709551615 is too large; the limit is 1152921504606846976
    ");
    for (amount, reason) in [
        (json!(-1), "-1 is not a resource quantity"),
        (json!(0.5), "expected an integer"),
        (json!("4 x"), "unknown unit"),
    ] {
        let mut bad = huge.clone();
        bad["nodes"]["n"]["machine"]["resources"]["gpu"] = amount;
        assert!(problems(&bad).contains(reason), "{}", problems(&bad));
    }
}

#[test]
fn zero_is_valid_for_every_kind_of_resource() {
    let mut none = spec(json!({"web": service(json!({}))}), json!({}));
    none["services"]["web"]["unit"]["resources"] = json!({"gpu": "0B", "disk": 0});
    none["nodes"]["n"]["machine"]["reserve"] = json!({"resources": {"gpu": "0B", "disk": 0}});
    assert_eq!(problems(&none), "");
}

#[test]
fn a_daemon_with_a_replica_count() {
    let web = json!({"daemon": true, "rules": {"spread": [{"label": "zone", "min_domains": 9}]}});
    insta::assert_snapshot!(problems(&spec(json!({"log": service(web)}), json!({}))), @"
    services.log.replicas: a daemon runs once on every eligible node, so it cannot set replicas (remove one of the two)
    services.log.spread: a daemon runs on every eligible node, so it cannot set spread (remove spread; select nodes with require)
    ");
    let mut bound = service(json!({"daemon": true, "replicas": 0}));
    bound["unit"]["singleton"] = json!(true);
    insta::assert_snapshot!(problems(&spec(json!({"log": bound}), json!({}))), @"services.log.singleton: a daemon is pinned to its nodes, so it cannot be a singleton (remove one of the two: no replica of a daemon ever moves to another node)");
    let quiet = json!({"daemon": true, "replicas": 0});
    let pools = json!({"big": {"count": 4_000_000_000u32, "machine": {"cpu": "1", "memory": "1GiB"}}});
    let services: Value =
        (0..10).map(|at| (format!("log-{at}"), service(quiet.clone()))).collect::<serde_json::Map<_, _>>().into();
    insta::assert_snapshot!(problems(&spec(services.clone(), json!({"pools": pools}))), @"
    pools: 4000000001 nodes are declared; the limit is 200000
    services: 40000000010 replicas are declared; the limit is 2000000
    ");
    let text = spec(services, json!({})).to_string();
    assert_eq!(Spec::from_json(&text).unwrap().replica_count(), 10, "one for each of ten daemons on one node");
}

#[test]
fn a_spec_of_the_first_form_still_means_the_same() {
    let plain = spec(json!({"web": service(json!({}))}), json!({}));
    let read = Spec::from_json(&plain.to_string()).unwrap();
    let written: Value = serde_json::from_str(&read.canonical_json()).unwrap();
    for field in ["namespaces", "policy"] {
        assert!(written.get(field).is_none(), "{field} is written though nothing is declared");
    }
    for field in ["daemon", "namespace", "priority"] {
        assert!(written["services"]["web"].get(field).is_none(), "{field} is written though nothing is declared");
    }
}

#[test]
fn affinity_cycles_of_any_length_are_reported_once() {
    let keeping = |with: &[String]| {
        let with: Vec<Value> = with.iter().map(|name| json!({"service": name})).collect();
        service(json!({"rules": {"affinity": with}}))
    };
    // There is one cycle through all services, and each service has two shortcuts along it.
    const COUNT: usize = 20_000;
    let services = (0..COUNT).map(|at| {
        let with = [1, 2, 3].map(|step| format!("s{}", (at + step) % COUNT));
        (format!("s{at}"), keeping(&with))
    });
    let long = problems(&spec(services.collect::<serde_json::Map<_, _>>().into(), json!({})));
    insta::assert_snapshot!(long, @r#"services.s0.affinity: affinity to "s1" forms a cycle: s0 → s1 → s2 → s3 → s4 → s5 → s6 → s7 → … → s0 (one service must be placed first: remove its affinity to the others)"#);

    let pair = |a: &str, b: &str| (a.to_owned(), keeping(&[b.to_owned()]));
    let several = [
        pair("a", "b"),
        pair("b", "a"),
        pair("c", "b"),
        pair("d", "d"),
        pair("e", "f"),
        pair("f", "e"),
        pair("g", "c"),
    ];
    insta::assert_snapshot!(problems(&spec(serde_json::Map::from_iter(several).into(), json!({}))), @r#"
    services.a.affinity: affinity to "b" forms a cycle: a → b → a (one service must be placed first: remove its affinity to the others)
    services.e.affinity: affinity to "f" forms a cycle: e → f → e (one service must be placed first: remove its affinity to the others)
    "#);
}

#[test]
fn discovery_variables() {
    let of = |argument: &str, uses: Value, more: Value| {
        let unit = |command: Value, more: Value| {
            let mut unit = json!({"run": {"kind": "exec", "command": command}, "cpu": "100m", "memory": "64MiB"});
            unit.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            service(json!({"replicas": 1, "unit": unit}))
        };
        let db = unit(json!(["db"]), json!({"ports": {"sql": {"fixed": 5432}, "http": "dynamic"}}));
        let mut own = json!({"uses": uses});
        own.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        problems(&spec(json!({"db": db, "web": unit(json!(["web", argument]), own)}), json!({})))
    };
    let uses = || json!(["db"]);
    assert_eq!(of("$DB_HOST:$DB_PORT_SQL", uses(), json!({"env": {"URL": "sql://$DB_HOST"}})), "");
    let file = |variable: &str| {
        let content = json!({"kind": "template", "template": "", "references": [{"env": variable}]});
        json!({"files": {"a": {"content": content, "mode": "0644"}}})
    };
    assert_eq!(of("", uses(), file("DB_PORT_SQL")), "");
    insta::assert_snapshot!(of("$DB_PORT_HTTP", uses(), json!({})), @"services.web.run: unknown variable $DB_PORT_HTTP (that port is dynamic: look up the SRV record _http._tcp.db.c.icefield, or use a fixed port)");
    insta::assert_snapshot!(of("$DB_HOST", json!([]), json!({})), @r#"services.web.run: unknown variable $DB_HOST (add "db" to uses)"#);
    insta::assert_snapshot!(of("$DB_PORT_SQL", json!([]), json!({})), @r#"services.web.run: unknown variable $DB_PORT_SQL (add "db" to uses)"#);
    insta::assert_snapshot!(of("$DB_HOTS", uses(), json!({})), @"services.web.run: unknown variable $DB_HOTS (did you mean $DB_HOST?)");
    insta::assert_snapshot!(of("", json!([]), file("DB_HOST")), @r#"services.web.files.a: the service has no variable "DB_HOST" (add "db" to uses)"#);
    insta::assert_snapshot!(of("", uses(), json!({"env": {"DB_HOST": "here", "URL": "$DB_HOST"}})), @r#"services.web.env.URL: unknown variable $DB_HOST (write "$$DB_HOST" for a literal "$DB_HOST", for example for a shell)"#);
    let port = json!({"ports": {"host": "dynamic"}, "uses": ["port"]});
    let port = json!({"port": service(json!({})), "web": service(json!({"unit": {
        "run": {"kind": "exec", "command": ["true"]}, "cpu": "1", "memory": "1MiB",
        "ports": port["ports"], "uses": port["uses"]}}))});
    insta::assert_snapshot!(problems(&spec(port, json!({}))), @"services.web.uses: $PORT_HOST is defined both by the service and by a service in uses (rename one of them)");
}

#[test]
fn a_dollar_for_the_shell_is_doubled() {
    let of = |script: &str| {
        let run = json!({"kind": "exec", "command": ["sh", "-c", script]});
        let unit = json!({"run": run, "cpu": "1", "memory": "1MiB", "secret_env": {"PW": "db-password"}});
        problems(&spec(json!({"web": service(json!({"unit": unit}))}), json!({})))
    };
    insta::assert_snapshot!(of("login $PW"), @r#"services.web.run: $PW is a secret, and everyone on the node may read command lines (have the program read the variable itself, or give it a file; in a shell command, write "$$PW")"#);
    insta::assert_snapshot!(of("echo $HOME"), @r#"services.web.run: unknown variable $HOME (write "$$HOME" for a literal "$HOME", for example for a shell)"#);
    assert_eq!(of("cd $$HOME && login <<< $$PW"), "");
}

#[test]
fn option_paths_can_have_quoted_names() {
    let of = |option: &str| problems(&spec(json!({}), json!({"bases": {"std": {"nixos": {option: "/srv"}}}})));
    assert_eq!(of(r#"services.nginx.virtualHosts."example.com".root"#), "");
    insta::assert_snapshot!(of("services.nginx.virtualHosts.\"example.com"), @r#"bases.std.nixos: invalid NixOS option path "services.nginx.virtualHosts.\"example.com": a quote is never closed"#);
    insta::assert_snapshot!(of("boot loader"), @r#"bases.std.nixos: invalid NixOS option path "boot loader": names with ' ' must be in quotes"#);
}

#[test]
fn variable_collisions_are_rejected() {
    let of = |env: Value| {
        let unit = |own: Value| {
            let mut unit = json!({"run": {"kind": "exec", "command": ["true"]}, "cpu": "1", "memory": "1MiB"});
            unit.as_object_mut().unwrap().extend(own.as_object().unwrap().clone());
            service(json!({"unit": unit}))
        };
        let ports = json!({"ports": {"b-host": {"fixed": 7000}}});
        let web = json!({"uses": ["a", "a-port-b"], "env": env});
        problems(&spec(json!({"a": unit(ports), "a-port-b": unit(json!({})), "web": unit(web)}), json!({})))
    };
    insta::assert_snapshot!(of(json!({})), @r#"services.web.uses: $A_PORT_B_HOST would contain both the host of "a-port-b" and the port "b-host" of "a" (rename one of them, or set A_PORT_B_HOST explicitly in env)"#);
    assert_eq!(of(json!({"A_PORT_B_HOST": "here"})), "", "what the file says comes first");
}

#[test]
fn an_exclusive_volume_has_one_owner() {
    let volumes = json!({"data": {"source": {"kind": "nfs", "server": "s", "path": "/export"}}});
    let unit = json!({"run": {"kind": "exec", "command": ["true"]}, "cpu": "1", "memory": "1MiB", "volumes": volumes});
    let job = json!({"jobs": {"migrate": {"unit": unit}}});
    insta::assert_snapshot!(problems(&spec(json!({"db": service(json!({"replicas": 1, "unit": unit}))}), job)), @r#"jobs.migrate.volumes.data: "db" already uses the exclusive volume "s:/export""#);
}

#[test]
fn a_namespace_cannot_take_the_objectives_of_all() {
    let objectives: serde_json::Map<_, _> =
        (0..8).map(|at| (format!("o{at}"), json!({"objective": 99.9, "window": "30d"}))).collect();
    let one = |at| (format!("team/s{at}"), service(json!({"namespace": "team", "objectives": objectives})));
    let found = problems(&spec(Value::Object((0..13).map(one).collect()), json!({"namespaces": {"team": {}}})));
    assert_eq!(found, "services: the namespace team has 104 SLOs; the limit is 100");
}

#[test]
fn the_secrets_of_the_servers_are_given_to_nobody() {
    for secret in ["icefield-git-host-key", "icefield-sso-client-secret"] {
        let email = json!({"kind": "email", "to": ["a@b"], "sender": "a@b", "server": "smtps://b", "login": secret});
        assert!(
            problems(&spec(json!({}), json!({"telemetry": {"alerts": [email]}}))).contains("reserved for the servers")
        );
    }
}

#[test]
fn traffic_is_bounded_and_with_another_service() {
    let with = |traffic: Value| {
        let web = service(json!({"rules": {"talks_to": traffic}}));
        problems(&spec(json!({"web": web, "api": service(json!({}))}), json!({})))
    };
    assert_eq!(with(json!({"api": "100GiB"})), "");
    assert!(with(json!({"api": "101GiB"})).contains("at most 100GiB per second"));
    assert!(with(json!({"api": 0})).contains("more than 0"));
    assert!(with(json!({"web": "1MiB"})).contains("is the service itself"));
    assert!(with(json!({"gone": "1MiB"})).starts_with("services.web.talks_to"));
}

/// Returns a spec whose service `db` has a volume with this backup policy.
fn backed_up(policy: Value) -> Value {
    let mut db = service(json!({"backups": {"data": policy}}));
    db["unit"]["volumes"] = json!({"data": {}});
    spec(json!({"db": db}), json!({}))
}

#[test]
fn backup_targets_cannot_smuggle_arguments_or_paths() {
    let sftp = json!({
        "kind": "sftp", "user": "u1", "host": "fd00::1", "port": 22, "path": "/srv/backups", "private_key": "key",
        "host_key": "ssh-ed25519 AAAAC3Nz+/=",
    });
    let s3 = json!({"kind": "s3", "url": "http://[fd00::1]:8333/bucket/a.b", "access_key": "id", "secret_key": "key"});
    let cases = [
        (&sftp, "user", "-oProxyCommand"),
        (&sftp, "user", "a b"),
        (&sftp, "host", "-F"),
        (&sftp, "host", "a'b"),
        (&sftp, "path", "/srv/../etc"),
        (&sftp, "host_key", "ssh-ed25519 AAAA\n* ssh-rsa AAAA"),
        (&sftp, "private_key", "icefield-git-host-key"),
        (&s3, "url", "https://s3.example.com"),
        (&s3, "url", "https://s3.example.com/bucket/../other"),
        (&s3, "url", "https://id:hunter2@s3.example.com/bucket"),
        (&s3, "url", "rclone:remote/bucket"),
        (&s3, "region", "eu,sftp.command=sh"),
    ];
    for (valid, field, value) in cases {
        assert_eq!(problems(&backed_up(json!({"target": valid}))), "");
        let mut target = valid.clone();
        target[field] = value.into();
        let found = problems(&backed_up(json!({"target": target})));
        assert!(found.starts_with("services.db.volumes.data: ") && !found.contains("hunter2"), "{value}: {found}");
    }
}

#[test]
fn a_single_node_needs_a_backup_target() {
    let read = |spec: &Value| Spec::from_json(&spec.to_string()).unwrap();
    let mut declared = backed_up(json!({}));
    let without = read(&declared);
    declared["backup"] = json!({"target": {"kind": "directory", "path": "/mnt/backups"}});
    let with = read(&declared);
    assert!(with.backups_without_target(None).is_empty());
    assert!(!without.backups_without_target(None).is_empty());
    assert!(!without.backups_without_target(Some(&with)).is_empty(), "the target is removed");
    assert!(without.backups_without_target(Some(&without)).is_empty(), "it blocks no other change");
}
