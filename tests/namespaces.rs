//! Two namespaces with services of the same names.

use std::fs;

use domain::base::iana::Rtype;
use serde_json::Value;

use crate::common::secure::LocalCluster;
use crate::common::{DevCluster, Outcome, TestEnvironment, service};
use crate::discovery::{nodes, until};

/// A "web" and a "db" in each of two namespaces. Each "web" names its own "db" without a namespace.
const SERVICES: &str = r#"
cluster("prod")
node("n1", cpu = 4, memory = "2GiB")
for team in ["shop", "bank"]:
    namespace(team, host_processes = True)
    service("db", namespace = team, cpu = "10m", memory = "16MiB", ports = {"sql": dynamic()},
        run = exec(["sh", "-c", "echo db of " + team + "; exec sleep 1000"]))
    service("web", namespace = team, cpu = "10m", memory = "16MiB", uses = ["db"], after = ["db"],
        run = exec(["sh", "-c", "echo $$DB_HOST; echo $$ICEFIELD_ENDPOINTS; exec sleep 1000"]),
        env = {"GREETING": var(team, default = "hello")})
"#;

fn refused(outcome: &Outcome, reason: &str) {
    assert!(outcome.code != Some(0) && outcome.stderr.contains(reason), "{outcome:#?}");
}

#[test]
fn services_of_two_namespaces_share_their_names() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SERVICES);
    let cluster = DevCluster::start(&environment, &file, None);
    let status = cluster.status();
    let dns = nodes(&cluster)[0];
    for team in ["shop", "bank"] {
        assert_eq!(environment.ok(["logs", &format!("{team}/db")]).trim(), format!("db of {team}"));
        // The variable, the file and DNS all resolve to the "db" in the same namespace.
        let reported = environment.ok(["logs", &format!("{team}/web/0")]);
        let (host, directory) = reported.trim().split_once('\n').unwrap();
        assert_eq!(host, format!("db.{team}.prod.icefield"));
        let port = &service(&status, &format!("{team}/db"))["replicas"][0]["ports"]["sql"];
        let endpoints: Value =
            serde_json::from_str(&fs::read_to_string(format!("{directory}/db.json")).unwrap()).unwrap();
        assert_eq!(endpoints[0]["ports"]["sql"], *port);
        let found = until(dns, &format!("_sql._tcp.{host}"), Rtype::SRV, |found| found.len() == 1);
        assert_eq!(found.into_iter().collect::<Vec<_>>(), [format!("0 1 {port} 0.{host}")]);
    }
    refused(&environment.run(["service", "restart", "web"]), "web is ambiguous; specify one of bank/web, shop/web");
    refused(&environment.run(["logs", "web/0"]), "bank/web, shop/web");
    environment.ok(["service", "restart", "bank/web/0"]);
    let pid = |status: &Value, name: &str| service(status, name)["replicas"][0]["pid"].clone();
    let after = cluster.status();
    assert_ne!(pid(&after, "bank/web"), pid(&status, "bank/web"));
    assert_eq!(pid(&after, "shop/web"), pid(&status, "shop/web"));
    cluster.stop();
}

#[test]
fn a_deployer_can_only_change_its_own_namespace() {
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let file = cluster.environment.write("icefield.star", SERVICES);
    let file = file.to_str().unwrap();
    cluster.environment.ok(["apply", file, "--yes"]);
    let sam = cluster.token(&["auth", "token", "create", "sam", "--role", "deployer", "--namespace", "shop"]);
    refused(&cluster.run_as(&sam, &["apply", file, "-D", "bank=hi", "--yes"]), "service bank/web");
    let own = cluster.environment.write("own.star", "service(\"own\", run = exec([\"true\"]))\n");
    refused(&cluster.run_as(&sam, &["apply", "-s", "bank", own.to_str().unwrap(), "--yes"]), "this needs bank");
    cluster.until("a refused plan is audited", &["cluster", "audit", "--json"], |log| {
        log.to_string().contains("this needs bank")
    });
    let applied = cluster.run_as(&sam, &["apply", file, "-D", "shop=hi", "--yes"]);
    assert_eq!(applied.code, Some(0), "{applied:#?}");
    // For sam, "web" resolves within sam's namespace.
    let restarted = cluster.run_as(&sam, &["service", "restart", "web"]);
    assert!(restarted.stdout.contains("shop/web is restarted"), "{restarted:#?}");
    refused(&cluster.run_as(&sam, &["service", "restart", "bank/web"]), "may only change services in namespaces shop");
}
