//! `apply --on kubernetes`, and what it must leave alone.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use super::{KubernetesLab, assert_has, text, variable};
use crate::common::secure::wait_for;
use crate::common::{example, output};

const NODES: [(&str, &str, &str); 4] =
    [("f1", "a", "front"), ("f2", "b", "front"), ("b1", "a", "back"), ("b2", "b", "back")];

#[test]
fn the_shop_is_deployed_updated_and_rolled_back() {
    let mut lab = KubernetesLab::start(&NODES);
    let apply = format!("apply --yes {}", example("shop").display());
    assert_has(&lab.expect(1, &apply), &["shop/store-password", "set ICEFIELD_SECRET_STORE_PASSWORD"]);
    lab.environment.set("ICEFIELD_SECRET_STORE_PASSWORD", "hunter2");
    let first = lab.expect(0, &apply);
    assert_has(&first, &["NOT ENCRYPTED", "Gateway is SKIPPED", "api: waiting for", "rollout complete"]);
    assert!(!first.contains("hunter2"));
    let created =
        |service| lab.pods(service).iter().map(|pod| text(&pod["metadata"]["creationTimestamp"]).to_owned()).min();
    assert!(["store", "migrate", "api", "worker"].map(created).is_sorted());
    assert_eq!(["web", "api", "monitor", "worker"].map(|service| lab.pods(service).len()), [2, 3, 4, 2]);
    assert_has(&lab.expect(0, &apply.replace("apply --yes", "plan")), &["No changes."]);

    // While web is updated, its Service selects one revision, of which all replicas are ready.
    let update = format!("{apply} -Dtitle=New");
    std::thread::scope(|scope| {
        let applying = scope.spawn(|| lab.expect(0, &update));
        let mut titles = Vec::new();
        while !applying.is_finished() {
            let read_selector = || lab.api.get("/api/v1/namespaces/shop/services/web")["spec"]["selector"].clone();
            let selector = read_selector();
            let pods = lab.pods("web");
            if selector != read_selector() {
                continue;
            }
            let selected = pods.iter().filter(|pod| {
                selector.as_object().unwrap().iter().all(|(key, value)| pod["metadata"]["labels"][key] == *value)
            });
            titles.push(
                selected
                    .filter(|pod| super::is_ready(pod))
                    .map(|pod| variable(pod, "SHOP_TITLE").to_owned())
                    .collect::<BTreeSet<_>>(),
            );
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        titles.dedup();
        assert_eq!(titles, ["The Icefield Shop", "New"].map(|title| BTreeSet::from([title.to_owned()])));
        assert_has(&applying.join().unwrap(), &["web.env.SHOP_TITLE", "switched to"]);
    });
    assert_has(&lab.expect(0, "rollout undo web"), &["rolled back, because a user ran `rollout undo`"]);
    assert!(lab.pods("web").iter().all(|pod| variable(pod, "SHOP_TITLE") == "The Icefield Shop"));
    assert_has(&lab.expect(3, &update), &["web: rolled back"]);

    let imported = lab.expect(0, "import --namespace shop");
    assert_has(
        &imported,
        &["service(\"api\",", "replicas = 3", "secret(\"store-password\")", "require = {\"tier\": \"back\"}"],
    );
    assert_has(&imported, &["would delete everything that the import skipped"]);
}

const SMALL: &str = r#"
cluster("small")
state = var("state", default = "fine")
def app(name, **more):
    service(name, run = container("app:1"), ports = {"http": dynamic()}, **more)
singleton = var("singleton", default = False)
app("web", replicas = 2 if singleton else auto(min = 2, max = 9), singleton = singleton,
    env = {"KEY": secret("key"), "STATE": state},
    files = [file("/etc/web.conf", content = var("conf", default = "one"))], update = rolling(deadline = "8s" if state == "broken" else "1m"))
if var("more", default = True):
    app("db", volumes = {"data": volume()}, priority = 5)
    job("nightly", run = container("app:1"), schedule = cron("0 3 * * mon-fri", "Europe/Berlin"))
if var("odd", default = False):
    app("odd", require = {"a/b/c": "x"})
"#;

#[test]
fn only_our_own_objects_are_changed_and_pruned() {
    let mut lab = KubernetesLab::start(&NODES);
    lab.environment.write("icefield.star", SMALL);
    lab.environment.set("ICEFIELD_SECRET_KEY", "first");
    // If the API server rejects one object, none is written.
    assert_has(&lab.expect(1, "apply --yes -Dodd=True"), &["Deployment small/odd", "a/b/c"]);
    assert!(lab.api.get("/api/v1/namespaces/small").is_null());

    let api = lab.api.clone();
    let namespace = "/api/v1/namespaces/small";
    api.ok("POST", "/api/v1/namespaces", &json!({ "metadata": { "name": "small" } }));
    api.ok("POST", &format!("{namespace}/serviceaccounts"), &json!({ "metadata": { "name": "web" } }));
    let copied = json!({ "metadata": { "name": "copied", "labels": { "icefield.dev/stack": "small" } } });
    api.ok("POST", &format!("{namespace}/configmaps"), &copied);
    assert_has(&lab.expect(1, "apply --yes"), &["ServiceAccount small/web already exists", "--take-over"]);
    let deployments = "/apis/apps/v1/namespaces/small/deployments";
    let labels = json!({ "app": "web" });
    let pod = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "a", "image": "a" }] } });
    let spec = json!({ "replicas": 0, "selector": { "matchLabels": labels }, "template": pod });
    api.ok("POST", deployments, &json!({ "metadata": { "name": "web" }, "spec": spec }));
    assert_has(
        &lab.expect(1, "apply --yes --take-over"),
        &["its selector differs", "kubectl -n small delete deployment web"],
    );
    api.ok("DELETE", &format!("{deployments}/web"), &Value::Null);
    lab.expect(0, "apply --yes --take-over");

    // The autoscaler's replica count is kept, and a manually changed field is reverted.
    let web = "/apis/apps/v1/namespaces/small/deployments/web";
    api.ok("PATCH", web, &json!({ "spec": { "replicas": 4, "minReadySeconds": 0 } }));
    assert_has(&lab.expect(2, "plan"), &["Deployment: minReadySeconds", "0 to create, 1 to change"]);
    lab.environment.set("ICEFIELD_SECRET_KEY", "second");
    let before = lab.pods("web");
    assert_has(&lab.expect(0, "apply --yes"), &["Secret: annotations.icefield.dev/secret-version, data"]);
    assert_eq!(api.get(web)["spec"]["replicas"], 4);
    assert!(
        lab.pods("web").iter().all(|pod| before.iter().all(|old| old["metadata"]["uid"] != pod["metadata"]["uid"]))
    );

    // A rollback finds its file, although no config refers to it any more.
    let failed = lab.expect(3, "apply --yes -Dmore=False -Dconf=two -Dstate=broken");
    assert_has(&failed, &["web: rolled back, because no new replica became healthy", "has exited with status 1"]);
    let files: Vec<Value> =
        api.list(&format!("{namespace}/configmaps")).iter().map(|map| map["data"]["web.conf"].clone()).collect();
    assert!(files.contains(&json!("one")), "{files:?}");
    assert_eq!(api.list(&format!("{namespace}/persistentvolumeclaims")).len(), 1);
    assert!(api.get(&format!("{namespace}/configmaps/copied")).is_object());
    assert!(api.list("/apis/batch/v1/cronjobs").is_empty() && api.list("/apis/apps/v1/statefulsets").is_empty());
    wait_for("the pods of db to go", || lab.pods("db").is_empty());

    // Applying another config in the same namespace prunes and replaces nothing.
    let other = |name: &str| format!("cluster(\"other\")\nservice({name:?}, run = container(\"app:1\"))");
    lab.environment.write("other.star", &other("web"));
    assert_has(&lab.expect(1, "plan other.star --namespace small"), &["small/web already exists"]);
    lab.environment.write("other.star", &other("blog"));
    assert_has(&lab.expect(2, "plan other.star --namespace small"), &["0 to delete"]);

    // A service that becomes another kind of workload keeps the old one until the new one is healthy.
    lab.expect(3, "apply --yes -Dmore=False -Dstate=broken -Dsingleton=True");
    assert!(api.get(web)["status"]["availableReplicas"].as_u64() >= Some(2));
    lab.expect(0, "apply --yes -Dmore=False -Dsingleton=True");
    assert!(api.get(web).is_null());
}

#[test]
fn kustomize_and_the_api_server_accept_every_object_kind() {
    let lab = KubernetesLab::start(&NODES);
    lab.environment.write("icefield.star", include_str!("../../../addons/platforms/tests/everything.star"));
    lab.environment.write("app/run", "");
    lab.environment.ok(["compile", "--target", "kubernetes", "--out", "out", "-Dcustom=False"]);
    let kubectl = |arguments: &str| {
        let mut command = Command::new("kubectl");
        output(
            command
                .args(arguments.split(' '))
                .env("KUBECONFIG", lab.plane.kubeconfig())
                .current_dir(lab.environment.path("")),
        )
    };
    kubectl("apply --server-side --validate=strict --warnings-as-errors -k out");
    // Strings that YAML could parse as another type arrive unchanged.
    let web = lab.api.get("/apis/apps/v1/namespaces/all/deployments/web");
    let value = |name| variable(&web["spec"]["template"], name);
    assert_eq!(["YES", "OCTAL", "CLOCK", "LINES"].map(value), ["no", "0o17", "22:22", " a\n\n#b\n"]);
    wait_for("the server to take the pods", || {
        ["web", "db", "agent", "tool", "migrate", "media"].iter().all(|name| !lab.pods(name).is_empty())
    });
}
