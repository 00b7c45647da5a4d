//! Attempts to read other tenants' data.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use icefield_api::OPERATIONS;
use serde_json::json;

use super::{CANARY, Fleet};

/// The operations that may name the services of others.
const DISCOVERY: [&str; 4] = ["spec", "past-spec", "endpoints", "all-endpoints"];

/// Returns the path of an operation, with parameters that name what `bank` has.
fn aimed_at_bank(path: &str, version: &str) -> String {
    let segment = |segment| match segment {
        "{service}" => "bank.vault",
        "{job}" => "bank.vault-dump",
        "{node}" => "n1",
        "{index}" => "0",
        "{version}" => version,
        "{generation}" | "{number}" => "2",
        other if other.starts_with('{') => "bank",
        other => other,
    };
    path.split('/').map(segment).collect::<Vec<_>>().join("/")
}

#[test]
fn no_operation_shows_a_tenant_what_belongs_to_another() {
    let fleet = Fleet::start(&format!(r#"program("shared", env = {{"KEY": "{CANARY}"}})"#));
    let version = fleet.cluster.environment.json(["cluster", "history", "--json"])["entries"][0]["version"].to_string();
    let secret = json!({"name": CANARY, "namespace": "bank", "value": "YQ=="});
    assert_eq!(fleet.request("bank", "/v1/secrets", Some(&secret)).0, 200);
    fleet.apply(
        "bank",
        &format!(
            r#"program("vault", "echo {CANARY}", volumes = {{"{CANARY}": volume()}})
job("vault-dump", run = exec(["echo", "{CANARY}"]))
log_sink("out", loki("http://127.0.0.1:9/{CANARY}"))"#
        ),
    );
    fleet.until_status_has("bank", CANARY);
    fleet.apply("shop", r#"program("web")"#);

    let mut leaks = Vec::new();
    let mut seen_by_owner = 0;
    for operation in OPERATIONS.iter().filter(|operation| operation.method == "GET") {
        let path = aimed_at_bank(operation.path, &version);
        let reveals = |team| {
            let mut curl = fleet.curl(team, &path).arg("--fail").stdout(Stdio::piped()).spawn().unwrap();
            // An empty line ends the first event of a stream.
            let lines = BufReader::new(curl.stdout.take().unwrap()).lines().map(Result::unwrap);
            let body: String = lines.take_while(|line| !line.is_empty()).collect();
            curl.kill().and_then(|()| curl.wait()).unwrap();
            body.contains(CANARY) || (body.contains("vault") && !DISCOVERY.contains(&operation.id))
        };
        leaks.extend(reveals("shop").then_some(operation.id));
        seen_by_owner += usize::from(reveals("bank"));
    }
    assert_eq!(leaks, [""; 0]);
    assert!(seen_by_owner >= 15, "only {seen_by_owner} requests have found anything");

    // A plan would show the present value beside the new one.
    let file = std::fs::read_to_string(fleet.cluster.environment.path("icefield.star")).unwrap();
    fleet.cluster.environment.write("guess.star", &file.replace(CANARY, "guess"));
    let plan = fleet.run("shop", &["plan", "guess.star"]);
    assert!(plan.stderr.contains("service shared") && !format!("{plan:?}").contains(CANARY), "{plan:#?}");
}

#[test]
fn the_hash_of_anothers_image_is_not_enough_to_run_it() {
    let fleet = Fleet::start("");
    fleet.apply("bank", r#"boxed("db", replicas = 0)"#);
    let unit = fleet.spec("bank")["services"]["bank/db"]["unit"].take();
    let (status, body) = fleet.apply_unit(unit.clone());
    assert!(status == 403 && body.contains("you have not uploaded"), "{status}: {body}");
    // A tenant that has the same files may upload them.
    fleet.apply("shop", r#"boxed("web", replicas = 0)"#);
    assert_eq!(fleet.apply_unit(unit).0, 200);
}

#[test]
fn the_response_to_the_removal_of_a_secret_is_scoped() {
    let fleet = Fleet::start("");
    fleet.cluster.environment.write("value", "v");
    for (team, name) in [("bank", CANARY), ("shop", "old"), ("shop", "kept")] {
        fleet.ok(team, &["secret", "set", name, "--namespace", team, "--file", "value"]);
    }
    let response = fleet.curl("shop", "/v1/secrets/old?namespace=shop").args(["--request", "DELETE"]).output().unwrap();
    let body = String::from_utf8(response.stdout).unwrap();
    assert!(body.contains("kept") && !body.contains(CANARY), "{body}");
}
