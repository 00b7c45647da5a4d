//! This version reads what each release has written: data directories, backups and API responses. They are kept in `compatibility/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_api::{TypedOperation, operations};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::common::{DevCluster, TestEnvironment, output, volume_data};

/// The cluster of a new fixture. Each start of the database appends the secret to its volume.
const SHOP: &str = r#"cluster("shop")
node("n1", cpu = 2, memory = "1GiB", labels = {"zone": "a"})
service("db",
    run = exec(["sh", "-c", "echo $$PASSWORD >> $VOLUME_DATA/log; exec sleep 1000"]),
    cpu = "100m",
    memory = "16MiB",
    env = {"PASSWORD": secret("password")},
    volumes = {"data": volume()},
    ports = {"sql": dynamic()},
)
job("migrate", run = exec(["true"]))
"#;

/// The ID of an operation, a path to request, and a function that parses a response and serializes it again.
type Endpoint = (&'static str, &'static str, fn(&str) -> Value);

fn endpoint<O: TypedOperation<Response: Serialize + DeserializeOwned>>(_: O, path: &'static str) -> Endpoint {
    (O::OPERATION.id, path, |text| serde_json::to_value(serde_json::from_str::<O::Response>(text).unwrap()).unwrap())
}

fn endpoints() -> Vec<Endpoint> {
    vec![
        endpoint(operations::GetStatus, "/v1/status"),
        endpoint(operations::GetSpec, "/v1/spec"),
        endpoint(operations::GetHistory, "/v1/history"),
        endpoint(operations::ListEvents, "/v1/events"),
        endpoint(operations::ListJobs, "/v1/jobs"),
        endpoint(operations::GetJob, "/v1/jobs/migrate"),
        endpoint(operations::GetService, "/v1/services/db"),
        endpoint(operations::ListRollouts, "/v1/services/db/rollouts"),
        endpoint(operations::GetAllEndpoints, "/v1/endpoints"),
        endpoint(operations::ListServers, "/v1/servers"),
        endpoint(operations::GetNodeConfig, "/v1/nodes/n1/config"),
        endpoint(operations::ListNodeReplicas, "/v1/nodes/n1/replicas"),
        endpoint(operations::ListVolumes, "/v1/volumes"),
        endpoint(operations::ListSecrets, "/v1/secrets"),
        endpoint(operations::GetAuditLog, "/v1/audit"),
        endpoint(operations::GetUsage, "/v1/usage"),
    ]
}

/// Returns the directory of each release's fixture. With `RECORD_FIXTURE` set, that of this version is written first.
fn fixtures() -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../compatibility");
    let own = all.join(env!("CARGO_PKG_VERSION"));
    if std::env::var_os("RECORD_FIXTURE").is_some() {
        record(&own);
    }
    assert!(own.is_dir(), "this version has no fixture: run this test with RECORD_FIXTURE=1");
    fs::read_dir(all).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn record(fixture: &Path) {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SHOP);
    let cluster = start(&environment, &["--secret=password=swordfish"]);
    fs::create_dir_all(fixture.join("api")).unwrap();
    for (id, path, _) in endpoints() {
        let response: Value = serde_json::from_str(&cluster.get(path).unwrap()).unwrap();
        fs::write(fixture.join(format!("api/{id}.json")), format!("{response:#}\n")).unwrap();
    }
    environment.ok(["cluster", "backup", "backup"]);
    environment.ok(["cluster", "recovery-key", "recovery.key"]);
    cluster.stop();
    fs::copy(file, fixture.join("icefield.star")).unwrap();
    // The excluded files belong to `icefield dev` and to this machine.
    let excluded = ["dev.*", "slots.json", "logs", "reserve"].map(|name| format!("--exclude={name}"));
    let mut tar = Command::new("tar");
    tar.current_dir(environment.path("")).arg("-czf").arg(fixture.join("data.tar.gz"));
    output(tar.args(excluded).args(["data", "backup", "recovery.key"]));
}

fn start(environment: &TestEnvironment, more: &[&str]) -> DevCluster {
    let cluster = DevCluster::with_data(environment, environment.path("data"));
    environment.ok(["dev", "--data=data", "--servers=1", "--detach", "--timeout=5m"].iter().chain(more));
    cluster
}

/// Asserts that `new` has every field of `old` with the same value. It may have further ones.
fn assert_keeps(old: &Value, new: &Value, path: &str) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, old) in old {
                assert_keeps(old, new.get(key).unwrap_or(&Value::Null), &format!("{path}.{key}"));
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            old.iter().zip(new).for_each(|(old, new)| assert_keeps(old, new, &format!("{path}[]")));
        }
        // Some measurements are 32-bit floats, whose decimal forms differ.
        (Value::Number(old), Value::Number(new)) if old.is_f64() => {
            assert_eq!(old.as_f64().map(|old| old as f32), new.as_f64().map(|new| new as f32), "{path}");
        }
        _ => assert_eq!(old, new, "{path}"),
    }
}

#[test]
fn the_data_and_the_responses_of_each_release_are_read() {
    for fixture in fixtures() {
        let recorded = |id: &str| fs::read_to_string(fixture.join(format!("api/{id}.json")));
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        for (id, _, round_trip) in endpoints() {
            // An operation may be newer than the release.
            if let Ok(text) = recorded(id) {
                assert_keeps(&parse(&text), &round_trip(&text), id);
            }
        }

        let environment = TestEnvironment::new();
        let mut tar = Command::new("tar");
        output(
            tar.current_dir(environment.path("")).args(["--no-same-owner", "-xpzf"]).arg(fixture.join("data.tar.gz")),
        );
        fs::copy(fixture.join("icefield.star"), environment.path("icefield.star")).unwrap();
        let log = volume_data(&environment.path("data/nodes/n1"), "db/0").unwrap().join("log");
        let lines = || Vec::from_iter(fs::read_to_string(&log).unwrap().lines().map(str::to_owned));
        let starts = lines().len();
        let cluster = start(&environment, &[]);
        // It may start twice, because `icefield dev` gives the node another range of ports.
        let log = lines();
        assert!(starts > 0 && log.len() > starts && log.iter().all(|line| line == "swordfish"), "{log:?}");
        // Another revision of the same file would restart every replica after an upgrade, and run every job again.
        for (id, path) in [("history", "/v1/history"), ("job", "/v1/jobs/migrate")] {
            assert_keeps(&parse(&recorded(id).unwrap()), &parse(&cluster.get(path).unwrap()), id);
        }
        cluster.stop();

        let server = ["--name=s1", "--listen=127.0.0.1:7700", "--data=restored"];
        environment.ok(["cluster", "restore", "backup", "--key=recovery.key"].into_iter().chain(server));
    }
}
