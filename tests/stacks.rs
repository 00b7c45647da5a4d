//! The stacks of teams beside the fleet's.

use crate::common::{DevCluster, TestEnvironment, service};

fn sleeper(name: &str, more: &str) -> String {
    format!(
        "service(\"{name}\", run = exec([\"sleep\", \"1000\"]), cpu = \"10m\", update = rolling(healthy_for = \"0s\"), {more})\n"
    )
}

#[test]
fn apply_plan_and_history_work_on_one_stack() {
    let environment = TestEnvironment::new();
    let fleet = |services: &str| {
        format!("cluster(\"c\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\nnamespace(\"shop\")\n{services}")
    };
    let dns = sleeper("dns", "");
    let db = sleeper("db", "namespace = \"shop\"");
    let cluster = DevCluster::start(&environment, &environment.write("first.star", &fleet(&(dns.clone() + &db))), None);
    let run = |text: &str, arguments: &str| {
        environment.write("file.star", text);
        environment.run(arguments.split(' ').chain(["file.star"]))
    };
    let ok = |text: &str, arguments: &str| {
        let outcome = run(text, arguments);
        assert!(matches!(outcome.code, Some(0 | 2)), "{outcome:#?}");
        outcome.stdout
    };
    let names = || {
        cluster.status()["services"]
            .as_array()
            .unwrap()
            .iter()
            .map(|service| service["name"].to_string())
            .collect::<String>()
            .replace("\"\"", " ")
    };

    ok(&sleeper("web", "uses = [\"db\"]"), "apply --yes -s shop");
    assert!(run(&sleeper("web", "uses = [\"dv\"]"), "plan -s shop").stderr.contains("file.star:1"));
    // Saved plans stay valid while other stacks change, even one with an unschedulable replica.
    ok(&fleet(&(sleeper("dns", "replicas = 2") + &db)), "plan --out fleet.plan");
    ok(&sleeper("web", "replicas = 2"), "plan -s shop --out shop.plan");
    ok(
        &(sleeper("a", "memory = \"600MiB\"") + &sleeper("b", "memory = \"600MiB\"")),
        "apply --yes -s bank --allow-unplaced",
    );
    environment.ok(["apply", "--yes", "fleet.plan"]);
    environment.ok(["apply", "--yes", "shop.plan"]);
    assert_eq!(names(), r#""bank/a bank/b dns shop/db shop/web""#);
    environment.ok(["stack", "remove", "bank", "--yes"]);

    let history = |arguments: &[&str]| {
        environment.json([&["cluster", "history", "--json"], arguments].concat())["entries"].as_array().unwrap().clone()
    };
    let of_fleet = history(&[]);
    let of_shop = history(&["-s", "shop"]);
    assert_eq!((of_fleet.len(), of_shop.len()), (2, 2));
    environment.ok(["apply", "--yes", "-s", "shop", "--version", &of_shop[1]["version"].to_string()]);
    assert_eq!(["dns", "shop/web"].map(|name| service(&cluster.status(), name)["desired"].clone()), [2, 1]);
    environment.ok(["apply", "--yes", "--version", &of_fleet[1]["version"].to_string()]);
    assert_eq!(["dns", "shop/web"].map(|name| service(&cluster.status(), name)["desired"].clone()), [1, 1]);

    let both = sleeper("web", "") + &sleeper("db", "");
    let pid = || service(&cluster.status(), "shop/db")["replicas"][0]["pid"].clone();
    let before = pid();
    assert!(run(&both, "apply --yes -s shop").stderr.contains("shop/db is in the fleet's stack"));
    ok(&both, "apply --yes -s shop --take-over");
    assert!(run(&fleet(&(dns.clone() + &db)), "apply --yes").stderr.contains("shop/db is in the stack shop"));
    assert!(ok(&fleet(&dns), "apply --yes").contains("No change"));
    assert_eq!(pid(), before);
    cluster.stop();
}
