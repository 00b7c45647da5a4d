//! `apply --on nomad` against a fake of Nomad's HTTP API, based on its public documentation.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::common::{TestEnvironment, assert_has, text};

/// The versions of each job, oldest first, and the order in which jobs were registered.
#[derive(Default)]
struct NomadModel {
    jobs: BTreeMap<String, Vec<Value>>,
    registered: Vec<String>,
    index: u64,
    /// True if a concurrent writer changes each job right after it is planned.
    has_rival: bool,
}

fn is_broken(job: &Value) -> bool {
    job["TaskGroups"][0]["Tasks"][0]["Env"]["STATE"] == "broken"
}

fn deployment(job: &Value) -> Value {
    let group = &job["TaskGroups"][0];
    let waits = group["Update"]["Canary"] != 0
        && group["Update"]["AutoPromote"] == false
        && job["Version"] != 0
        && job["Stable"] != true;
    let (status, description) = match (is_broken(job), waits) {
        (true, _) => ("failed", "Failed due to progress deadline - rolling back to job version 0"),
        (_, true) => ("running", "Deployment is running but requires manual promotion"),
        _ => ("successful", "Deployment completed successfully"),
    };
    let counts = json!({ "DesiredTotal": group["Count"], "DesiredCanaries": group["Update"]["Canary"], "HealthyAllocs": 1, "Promoted": false });
    json!({ "ID": job["ID"], "JobVersion": job["Version"], "Status": status, "StatusDescription": description, "TaskGroups": { text(&group["Name"]): counts } })
}

impl NomadModel {
    fn register(&mut self, mut job: Value) {
        self.index += 1;
        self.registered.push(text(&job["ID"]).into());
        let versions = self.jobs.entry(text(&job["ID"]).into()).or_default();
        job["Version"] = versions.len().into();
        job["JobModifyIndex"] = self.index.into();
        job["Stable"] = (deployment(&job)["Status"] == "successful").into();
        versions.push(job);
    }

    fn index_of(&self, id: &str) -> Value {
        self.jobs.get(id).map_or(json!(0), |versions| versions.last().unwrap()["JobModifyIndex"].clone())
    }

    fn plan(&mut self, job: &Value) -> Value {
        let live = self.jobs.get(text(&job["ID"])).and_then(|versions| versions.last()).cloned();
        let kind = live
            .as_ref()
            .map_or("Added", |live| if live["TaskGroups"] == job["TaskGroups"] { "None" } else { "Edited" });
        let is_huge = job["TaskGroups"][0]["Tasks"][0]["Resources"]["MemoryMB"].as_u64() > Some(8192);
        let failed = is_huge.then(|| json!({ "web": { "DimensionExhausted": { "memory": 3 } } }));
        let plan = json!({ "JobModifyIndex": self.index_of(text(&job["ID"])), "Diff": { "Type": kind }, "FailedTGAllocs": failed });
        if self.has_rival
            && let Some(live) = live
        {
            self.register(live);
        }
        plan
    }

    fn answer(&mut self, method: &str, path: &[&str], body: &Value) -> Result<Value, (StatusCode, &'static str)> {
        let versions = |id: &str| self.jobs.get(id).cloned().ok_or((StatusCode::NOT_FOUND, "job not found"));
        Ok(match (method, path) {
            ("GET", ["jobs"]) => self.jobs.values().filter_map(|versions| versions.last().cloned()).collect(),
            ("GET", ["job", id]) => versions(id)?.pop().unwrap(),
            ("GET", ["job", id, "versions"]) => json!({ "Versions": versions(id)? }),
            ("GET", ["job", id, "deployments"]) => {
                versions(id)?.iter().filter(|job| job["Type"] == "service").map(deployment).collect()
            }
            ("GET", ["job", id, "allocations"]) => {
                let job = versions(id)?.pop().unwrap();
                let status = if job["Type"] == "system" {
                    "running"
                } else if is_broken(&job) {
                    "failed"
                } else {
                    "complete"
                };
                json!([{ "JobVersion": job["Version"], "DesiredStatus": "run", "ClientStatus": status }])
            }
            ("POST", ["job", _, "plan"]) => self.plan(&body["Job"]),
            ("POST", ["jobs"])
                if body["EnforceIndex"] == true
                    && body["JobModifyIndex"] != self.index_of(text(&body["Job"]["ID"])) =>
            {
                return Err((StatusCode::INTERNAL_SERVER_ERROR, "job exists with conflicting job modify index"));
            }
            ("POST", ["jobs"]) => json!(self.register(body["Job"].clone())),
            ("POST", ["job", id, "revert"]) => {
                json!(self.register(versions(id)?.swap_remove(body["JobVersion"].as_u64().unwrap() as usize)))
            }
            ("POST", ["deployment", "promote", id]) => {
                json!(self.jobs.get_mut(*id).unwrap().last_mut().unwrap()["Stable"] = true.into())
            }
            ("DELETE", ["job", id]) => json!(self.jobs.remove(*id)),
            _ => return Err((StatusCode::METHOD_NOT_ALLOWED, "unknown request")),
        })
    }
}

fn serve(model: Arc<Mutex<NomadModel>>) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let handle = async |State(model): State<Arc<Mutex<NomadModel>>>,
                        method: Method,
                        uri: Uri,
                        headers: HeaderMap,
                        body: String| {
        if headers.get("X-Nomad-Token").is_none_or(|token| token != "token") {
            return Err((StatusCode::FORBIDDEN, "Permission denied"));
        }
        let path: Vec<&str> = uri.path().split('/').skip(2).collect();
        model.lock().answer(method.as_str(), &path, &serde_json::from_str(&body).unwrap_or_default()).map(axum::Json)
    };
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let routes = axum::Router::new().fallback(handle).with_state(model);
        runtime
            .block_on(async { axum::serve(tokio::net::TcpListener::from_std(listener).unwrap(), routes).await })
            .unwrap();
    });
    url
}

const FILE: &str = r#"
cluster("shop")
image = container("app:1")
migrate = job("migrate", run = image, env = {"STATE": var("schema", default = "1")})
service("web", run = image, replicas = 3, after = [migrate], env = {"STATE": var("web", default = "1")},
    memory = var("memory", default = "64MiB"), update = canary(manual_promotion = True))
if var("agent", default = True):
    service("agent", run = image, daemon = True)
"#;

#[test]
fn jobs_are_planned_run_monitored_and_reverted() {
    let mut environment = TestEnvironment::new();
    let model = Arc::<Mutex<NomadModel>>::default();
    environment.write("icefield.star", FILE);
    environment.set("NOMAD_ADDR", serve(Arc::clone(&model)));
    assert_has(&environment.run(["plan", "--on", "nomad"]).stderr, &["403", "Permission denied"]);
    environment.set("NOMAD_TOKEN", "token");
    let expect = |code: i32, command: &str| {
        let outcome = environment.run(command.split(' ').chain(["--on", "nomad"]));
        assert_eq!(outcome.code, Some(code), "{outcome:#?}");
        outcome.stdout + &outcome.stderr
    };
    let state =
        || text(&model.lock().jobs["shop-web"].last().unwrap()["TaskGroups"][0]["Tasks"][0]["Env"]["STATE"]).to_owned();
    model.lock().register(json!({ "ID": "foreign" }));
    assert_has(&expect(1, "apply --yes -Dmemory=1TiB"), &["web: memory excludes 3 nodes"]);
    assert_has(&expect(3, "apply --yes -Dschema=broken"), &["migrate: the job has failed", "web: waiting for migrate"]);
    expect(0, "apply --yes");
    assert_eq!(model.lock().registered, ["foreign", "shop-agent", "shop-migrate", "shop-migrate", "shop-web"]);
    assert_has(&expect(0, "plan"), &["No changes."]);

    assert_has(&expect(4, "apply --yes -Dweb=2"), &["rollout promote web --on nomad"]);
    expect(0, "rollout promote web");
    expect(0, "rollout undo web");
    assert_eq!(state(), "1");
    assert_has(&expect(3, "apply --yes -Dweb=broken -Dagent=False"), &["- job shop-agent", "progress deadline"]);
    assert_eq!(Vec::from_iter(model.lock().jobs.keys()), ["foreign", "shop-migrate", "shop-web"]);

    model.lock().has_rival = true;
    assert_has(&expect(1, "apply --yes -Dweb=3"), &["conflicting job modify index"]);
    assert_eq!(state(), "broken");
}
