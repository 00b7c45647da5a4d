//! `machine plan` and `apply` with the real OpenTofu. Its machines are the processes of `examples/pretend-cloud`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use icefield_lab::require;
use serde_json::{Value, json};

use crate::common::output;
use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{Outcome, TestEnvironment, all_healthy, example};

/// A cluster, and the machines that the example makes for it.
struct FakeCloud {
    cluster: LocalCluster,
}

impl FakeCloud {
    fn start(more: &str) -> Self {
        let mut cluster = LocalCluster::start();
        let own = Path::new(env!("CARGO_BIN_EXE_icefield")).parent().unwrap().display();
        cluster.environment.set("PATH", format!("{own}:{}", std::env::var("PATH").unwrap()));
        let text = fs::read_to_string(example("pretend-cloud/icefield.star")).unwrap();
        let text = text.replace("/tmp/icefield-practice", cluster.environment.path("cloud").to_str().unwrap());
        cluster
            .environment
            .write("icefield.star", &format!("{}{more}", text.replace("\"practice\"", "\"shop\", lease = \"20s\"")));
        Self { cluster }
    }

    fn run(&self, words: &str) -> Outcome {
        self.cluster.environment.run(words.split(' '))
    }

    fn ok(&self, words: &str) -> String {
        self.cluster.environment.ok(words.split(' '))
    }

    fn pid(&self, node: &str) -> Option<String> {
        fs::read_to_string(self.cluster.environment.path(&format!("cloud/{node}/pid"))).ok()
    }
}

impl Drop for FakeCloud {
    fn drop(&mut self) {
        let pids: Vec<String> = (1..=4).filter_map(|number| self.pid(&format!("web-{number}"))).collect();
        for pid in &pids {
            let _ = Command::new("kill").args(["-INT", pid.trim()]).status();
        }
        // The agents stop their replicas, for which they need their directories.
        let is_there =
            |pid: &String| fs::read(format!("/proc/{}/cmdline", pid.trim())).is_ok_and(|line| !line.is_empty());
        for _ in (0..200).take_while(|_| pids.iter().any(is_there)) {
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }
}

fn position(text: &str, part: &str) -> usize {
    text.find(part).unwrap_or_else(|| panic!("{part:?} is not in:\n{text}"))
}

#[test]
fn volumes_and_machines_of_a_lost_state_are_not_destroyed() {
    require::program("tofu");
    let cloud = FakeCloud::start(
        r#"service("db", run = exec(["sleep", "infinity"]), cpu = "100m", volumes = {"data": volume()})"#,
    );
    cloud.ok("machine apply --yes -D count=1");
    cloud.ok("apply --yes -D count=1");
    let refused = cloud.run("machine apply --yes -D count=1 --replace web-1");
    assert!(refused.code == Some(1) && refused.stderr.contains("web-1 has the data of db/0"), "{refused:#?}");

    // In a new cluster, the machine looks as if it had never joined.
    let other = LocalCluster::start();
    let token = fs::read_to_string(other.data("s1").join("admin-token")).unwrap();
    let shrink = ["machine", "apply", "--yes", "-Dcount=0", "--server", &other.url("s1")];
    let elsewhere = cloud.cluster.run_as(token.trim(), &shrink);
    assert!(elsewhere.stderr.contains("the machines were created for the cluster at"), "{elsewhere:#?}");
    fs::remove_file(cloud.cluster.environment.path("home/infrastructure/shop/cluster.json")).unwrap();
    let elsewhere = cloud.cluster.run_as(token.trim(), &shrink);
    assert!(elsewhere.stderr.contains("web-1 may belong to another cluster"), "{elsewhere:#?}");

    fs::remove_dir_all(cloud.cluster.environment.path("home/infrastructure")).unwrap();
    let doubled = cloud.run("machine apply --yes -D count=1");
    assert!(doubled.code == Some(1) && doubled.stderr.contains("not in the Terraform state: web-1"), "{doubled:#?}");
}

/// Workers of a nonexistent Kubernetes cluster, so that the test needs no cluster.
const WORKERS: &str = r#"
cluster("shop")
net = terraform("terraform_data", "net", {"input": var("net", default = "a")})
own = each_machine("k")
pool("k", count = var("count", default = 501), join = kubernetes("k8s:6443", token = secret("token"), ca_hash = "sha256:" + "0" * 64),
    machine = terraform_machine("terraform_data", {"input": own.user_data, "triggers_replace": net.id}))
"#;

fn state(environment: &TestEnvironment, name: &str) -> Value {
    let path = environment.path(&format!("home/infrastructure/shop/terraform/{name}/terraform.tfstate"));
    serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap()
}

#[test]
fn a_large_pool_shards_its_state_and_drops_shards_when_it_shrinks() {
    require::program("tofu");
    let mut environment = TestEnvironment::new();
    environment.write("icefield.star", WORKERS);
    let unset = environment.run(["machine", "apply", "--yes"]);
    assert!(unset.stderr.contains("set ICEFIELD_SECRET_TOKEN"), "{unset:#?}");
    environment.set("ICEFIELD_SECRET_TOKEN", "abcdef.0123456789abcdef");
    let made = environment.ok(["machine", "apply", "--yes"]);
    assert!(position(&made, "k-501: planned once") < position(&made, "+ k-501: 1 machine"), "{made}");
    let main = state(&environment, "main");
    let further = state(&environment, "k-501");
    let machine = &further["resources"][0]["instances"][0]["attributes"];
    assert_eq!(machine["triggers_replace"]["value"], main["resources"][0]["instances"][0]["attributes"]["id"]);
    assert!(machine["input"]["value"].as_str().unwrap().contains("\"hostname\": \"k-501\""));

    let undrained = environment.run(["machine", "apply", "--yes", "-Dcount=500"]);
    assert!(undrained.stdout.starts_with("- k-501: 1 machine, destroyed"), "{undrained:#?}");
    assert!(
        undrained.code == Some(1) && undrained.stderr.contains("cannot reach Kubernetes to drain k-501"),
        "{undrained:#?}"
    );
    environment.ok(["machine", "apply", "--yes", "-Dcount=500", "--force"]);
    assert_eq!(state(&environment, "k-501")["resources"], json!([]));
    assert_eq!(state(&environment, "main")["resources"], main["resources"]);
}

#[test]
fn arbitrary_strings_and_secrets_reach_their_resource() {
    require::program("tofu");
    let mut environment = TestEnvironment::new();
    environment.set("ICEFIELD_SECRET_A_B", "${hidden}");
    let file = r#"
cluster("shop")
a = terraform("terraform_data", "a", {"input": {"list": ["x"]}})
x = a.output["list"][0]
terraform("terraform_data", "b", {"depends_on": [a], "input": {
    "${key}": "${a} $${b} $$${c} %{d} %%{e} $ % \\ \" ü", "joined": ["$" + x, "$$%s{" % x, x + x, json.encode([x])], "secret": secret("a-b")}})
"#;
    environment.write("icefield.star", file);
    environment.ok(["machine", "apply", "--yes"]);
    let expected = json!({"${key}": "${a} $${b} $$${c} %{d} %%{e} $ % \\ \" ü", "joined": ["$x", "$$x{", "xx", "[\"x\"]"], "secret": "${hidden}"});
    assert_eq!(state(&environment, "main")["resources"][1]["instances"][0]["attributes"]["input"]["value"], expected);
    environment.ok(["compile", "--target", "terraform", "--out", "out"]);
    assert!(!fs::read_to_string(environment.path("out/main/main.tf.json")).unwrap().contains("hidden"));

    let failing =
        r#"{"provisioner": {"local-exec": {"command": "echo $X; false", "environment": {"X": secret("a-b")}}}}"#;
    environment.write("icefield.star", &format!("{file}terraform(\"terraform_data\", \"c\", {failing})"));
    let failed = environment.run(["machine", "apply", "--yes"]);
    assert!(failed.code == Some(1) && !failed.stderr.contains("hidden"), "{failed:#?}");
}

#[test]
fn terraform_outlives_a_killed_command_and_holds_its_state() {
    let tofu = require::program("tofu");
    let environment = TestEnvironment::new();
    let [began, go] = ["began", "go"].map(|name| environment.path(name));
    let wait = format!(
        "touch {}; for _ in $(seq 900); do test -e {} && break; sleep 0.1; done",
        began.display(),
        go.display()
    );
    let settings = json!({"provisioner": {"local-exec": {"command": wait}}});
    let backend = json!({"path": environment.path("{state}.tfstate")});
    let file = format!(
        "cluster(\"shop\")\nterraform(\"terraform_data\", \"slow\", {settings})\nterraform_backend(\"local\", {backend})"
    );
    environment.write("icefield.star", &file);
    let mut apply = environment.command().args(["machine", "apply", "--yes"]).stdout(Stdio::null()).spawn().unwrap();
    wait_for("the apply to begin", || began.exists());
    apply.kill().unwrap();
    apply.wait().unwrap();

    assert!(environment.run(["machine", "plan"]).stderr.contains("is locked by another command"));
    let colleague: Outcome =
        environment.command().env("ICEFIELD_HOME", "other").args(["machine", "plan"]).output().unwrap().into();
    assert!(
        colleague.stderr.contains("Terraform state main is locked") && colleague.stderr.contains("Who:"),
        "{colleague:#?}"
    );
    fs::write(go, "").unwrap();
    wait_for("the apply to end", || environment.run(["machine", "plan"]).code == Some(0));
    let directory = environment.path("home/infrastructure/shop/terraform/main");
    assert_eq!(output(Command::new(tofu).args(["state", "list"]).current_dir(directory)).trim(), "terraform_data.slow");
}

mod platforms {
    use super::*;

    #[test]
    fn machines_join_and_are_drained_before_they_are_replaced_or_destroyed() {
        require::program("tofu");
        let cloud = FakeCloud::start(r#"terraform_output("first", machines("web").id)"#);
        let planned = cloud.run("machine plan");
        assert!(planned.code == Some(2) && planned.stdout.contains("+ web-1 to web-3: 3 machines"), "{planned:#?}");
        assert_eq!(cloud.ok("auth join-token list --json").matches("\"id\"").count(), 0, "a plan makes no token");

        // The cloud has only two, and the cluster does not declare any yet.
        let sold_out = cloud.cluster.environment.write("cloud/web-3.sold-out", "");
        let partial = cloud.run("machine apply --yes");
        assert!(
            partial.code == Some(1) && partial.stderr.contains("2 of 3 machines created; missing: web-3"),
            "{partial:#?}"
        );
        fs::remove_file(sold_out).unwrap();
        cloud.cluster.wait_for_heartbeat(&["web-1", "web-2"]);
        let first = cloud.pid("web-1");
        cloud.ok("apply --yes");
        assert!(cloud.ok("machine apply --yes").contains("joined: web-3"));
        assert_eq!((cloud.run("machine plan").code, cloud.pid("web-1")), (Some(0), first.clone()));
        assert!(cloud.ok("secret list").contains("first"));

        let rolled = cloud.ok("machine apply --yes -D type=large");
        let order = [
            "draining web-1",
            "web-1 is destroyed",
            "joined: web-1",
            "draining web-2",
            "web-2 is destroyed",
            "joined: web-2",
        ];
        assert!(order.map(|part| position(&rolled, part)).is_sorted(), "{rolled}");
        assert_ne!(cloud.pid("web-1"), first);

        let shrunk = cloud.ok("machine apply --yes -D type=large -D count=1");
        assert!(position(&shrunk, "draining web-2, web-3") < position(&shrunk, "is destroyed"), "{shrunk}");
        cloud.cluster.until("all is on web-1", &["status", "--json"], all_healthy);

        let last = cloud.run("machine apply --yes -D type=large -D count=0");
        assert!(last.code == Some(1) && last.stderr.contains("cannot drain web-1"), "{last:#?}");
        let nodes = cloud.cluster.environment.json(["node", "list", "--json"]);
        assert!(nodes["nodes"][0]["state"] == "ready" && cloud.pid("web-1").is_some(), "{nodes}");
        cloud.ok("machine apply --yes -D count=0 --force");
        assert_eq!(cloud.pid("web-1"), None);
    }
}
