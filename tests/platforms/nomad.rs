//! Deployments to the real Nomad, with ACLs and its `exec` driver.

use std::fs::File;
use std::process::{Command, Stdio};

use icefield_lab::{Hosts, require};
use serde_json::Value;

use super::conformance::{SYSTEMS, System, ask, check_table, declare, on_icefield};
use crate::common::secure::wait_for;
use crate::common::{TestEnvironment, assert_has, output, text};
use crate::system::observe::Helper;

const CONFIG: &str = r#"
bind_addr = "127.0.0.1"
disable_update_check = true
advertise {
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}
acl { enabled = true }
server {
  enabled = true
  bootstrap_expect = 1
}
client {
  enabled = true
  network_interface = "lo"
  cpu_total_compute = 8000
  memory_total_mb = 8192
  gc_disk_usage_threshold = 100
  options = { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean", "driver.allowlist" = "exec" }
  chroot_env { "/bin/busybox" = "/bin/busybox" }
}
"#;

/// Variables that Nomad would set itself, interpolate, or fail to.
const VARIABLES: [System; 4] = [
    ("its files are in `PATH`", "path", "command -v serve >/dev/null && echo found || echo missing", ""),
    (
        "a variable with `${`",
        "braces",
        r#"echo "$A" "$B""#,
        r#"env = {"A": "a$${b} $${HOME} \"%{c}\" {{d}} \\ $$$ICEFIELD_INDEX", "B": "$$$ICEFIELD_INDEX $$"}"#,
    ),
    ("an argument with `${` and `%{`", "argument", "echo '${HOME} %{if} $${a}'", ""),
    (
        "a host inside a variable",
        "url",
        r#"test "$URL" = "http://${PAIR_HOST:-none}/x" && echo expanded"#,
        r#"uses = ["pair"], env = {"URL": "http://$PAIR_HOST/x"}"#,
    ),
];

const SHOP: &str = r#"
cluster("shop")
def shell(script):
    return exec(["/bin/busybox", "sh", "-c", script])
migrate = job("migrate", run = shell(var("migration", default = "true").replace("+", " ")), retries = 0)
service("web", run = shell("test $RELEASE != broken && exec nc -ll -p $PORT_MAIN -e echo $RELEASE"), after = [migrate],
    replicas = var("replicas", default = 2),
    env = {"RELEASE": var("web", default = "1")}, ports = {"main": dynamic()}, health = tcp("main"), drain = "0s", stop_grace = "1s",
    memory = var("memory", default = "64MiB"), update = canary(manual_promotion = True, healthy_for = "1s", deadline = "30s"))
if var("agent", default = True):
    service("agent", run = shell("exec sleep 999"), daemon = True, stop_grace = "1s")
"#;

/// A Nomad agent that is server and client, in a network that this thread has entered.
struct NomadLab {
    _agent: Helper,
    _cgroups: NomadCgroups,
    _hosts: Hosts,
    environment: TestEnvironment,
    token: String,
}

impl NomadLab {
    fn start() -> Self {
        require::root();
        let program = require::program("nomad");
        require::program("/bin/busybox");
        let hosts = Hosts::new(1).unwrap();
        Hosts::enter(&hosts.namespace(1)).unwrap();
        let mut environment = TestEnvironment::new();
        let log = File::create(environment.path("nomad.log")).unwrap();
        let mut agent = Command::new("unshare");
        // Its tasks and mounts end with these namespaces. Tasks inherit its environment.
        agent.args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]).arg(program).arg("agent");
        agent
            .arg("-config")
            .arg(environment.write("nomad.hcl", CONFIG))
            .arg("-data-dir")
            .arg(environment.path("nomad"));
        let agent =
            Helper::start(agent.env_clear().env("PATH", "/usr/sbin:/usr/bin").stdout(log).stderr(Stdio::null()));
        let mut token = String::new();
        wait_for("Nomad's leader", || {
            let response = Command::new("nomad").args(["acl", "bootstrap", "-json"]).output().unwrap();
            token = text(&serde_json::from_slice::<Value>(&response.stdout).unwrap_or_default()["SecretID"]).to_owned();
            !token.is_empty()
        });
        environment.set("NOMAD_TOKEN", &token);
        let lab = Self { _agent: agent, _cgroups: NomadCgroups, _hosts: hosts, environment, token };
        wait_for("Nomad's client", || lab.get("nodes")[0]["Status"] == "ready");
        lab
    }

    fn nomad(&self, arguments: &[&str]) -> String {
        output(Command::new("nomad").args(arguments).env("NOMAD_TOKEN", &self.token).stdin(Stdio::null()))
    }

    fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.nomad(&["operator", "api", "-X", "GET", &format!("/v1/{path}")])).unwrap_or_default()
    }

    /// Runs a command with `--on nomad`, and expects an exit code. Returns all that it has written.
    #[track_caller]
    fn expect(&self, code: i32, command: &str) -> String {
        let outcome = self.environment.run(command.split(' ').chain(["--on", "nomad"]));
        assert_eq!(outcome.code, Some(code), "{command}:\n{}{}", outcome.stdout, outcome.stderr);
        outcome.stdout + &outcome.stderr
    }

    /// Returns the response of each registered replica of a job, sorted.
    fn responses(&self, job: &str) -> Vec<String> {
        let replicas = self.get(&format!("service/{job}-main"));
        let address = |replica: &Value| format!("{}:{}", text(&replica["Address"]), replica["Port"]).parse().unwrap();
        let mut responses =
            Vec::from_iter(replicas.as_array().unwrap().iter().map(|replica| ask(job, address(replica))));
        responses.sort();
        responses
    }

    /// Waits until two replicas of `shop-web` are registered, and asserts that both have `release`.
    #[track_caller]
    fn assert_serves(&self, release: &str) {
        wait_for("two replicas", || self.get("service/shop-web-main").as_array().is_some_and(|all| all.len() == 2));
        assert_eq!(self.responses("shop-web"), [format!("`{release}`"), format!("`{release}`")]);
    }
}

/// On drop, removes the empty cgroups that a killed Nomad leaves behind.
struct NomadCgroups;

impl Drop for NomadCgroups {
    fn drop(&mut self) {
        let script = "sleep 1; find /sys/fs/cgroup/nomad.slice /sys/fs/cgroup/*/nomad -depth -type d -exec rmdir {} +";
        let _ = Command::new("sh").args(["-c", script]).output();
    }
}

/// One test, because two Nomad clients on a machine would share their cgroups.
#[test]
fn nomad_deploys_updates_rolls_back_and_gives_the_same_environment() {
    let systems = [&SYSTEMS[..], &VARIABLES].concat();
    let own = on_icefield(&systems);
    let mut lab = NomadLab::start();
    jobs_are_planned_updated_and_reverted(&mut lab);
    a_concurrent_change_is_not_overwritten(&lab);
    failures_after_a_deployment_are_reported(&lab);

    declare(&lab.environment, &systems);
    for job in ["secret", "secret-file"] {
        lab.nomad(&["var", "put", &format!("nomad/jobs/conformance-{job}"), "key=hunter2"]);
    }
    for job in ["stateful", "survivor"] {
        let volume = format!(
            "type = \"host\"\nname = \"conformance-{job}-data\"\nplugin_id = \"mkdir\"\nparameters {{ mode = \"0755\"\nuid = 65534 }}"
        );
        lab.nomad(&["volume", "create", lab.environment.write("volume.hcl", &volume).to_str().unwrap()]);
    }
    lab.expect(0, "apply --yes");
    let observe =
        |(description, name, ..): &System| (*description, lab.responses(&format!("conformance-{name}")).concat());
    check_table("nomad", "Nomad", &own, &systems.iter().map(observe).collect());
}

fn jobs_are_planned_updated_and_reverted(lab: &mut NomadLab) {
    lab.environment.write("icefield.star", SHOP);
    lab.environment.set("NOMAD_TOKEN", "");
    assert_has(&lab.expect(1, "plan"), &["403", "Permission denied"]);
    lab.environment.set("NOMAD_TOKEN", &lab.token);
    assert_has(&lab.expect(1, "apply --yes -Dmemory=1TiB"), &["web: memory excludes 1 node"]);
    let failed = lab.expect(3, "apply --yes -Dmigration=exit+1");
    assert_has(
        &failed,
        &["migrate: the job has failed", "web: waiting for migrate", "rollout retry migrate --on nomad"],
    );
    assert_has(&lab.expect(3, "rollout retry migrate"), &["the job has failed"]);
    assert_eq!(lab.get("job/shop-migrate/allocations").as_array().unwrap().len(), 2);
    lab.expect(0, "apply --yes");
    lab.assert_serves("1");
    assert_has(&lab.expect(0, "plan"), &["No changes."]);

    assert_has(&lab.expect(4, "apply --yes -Dweb=2"), &["rollout promote web --on nomad"]);
    assert_eq!(lab.responses("shop-web"), ["`1`", "`1`", "`2`"]);
    lab.expect(0, "rollout promote web");
    lab.assert_serves("2");
    lab.expect(0, "rollout undo web");
    lab.assert_serves("1");
    assert_has(&lab.expect(1, "rollout undo web"), &["already at its last good revision"]);
    lab.expect(4, "rollout retry web");
    lab.expect(0, "rollout promote web");
    lab.assert_serves("2");
    // Nomad keeps only six versions, and each count is one.
    for replicas in [1, 2, 1, 2, 1, 2, 1] {
        lab.expect(0, &format!("apply --yes -Dweb=2 -Dreplicas={replicas}"));
    }
    lab.expect(0, "rollout undo web");
    wait_for("one replica of the first release", || lab.responses("shop-web") == ["`1`"]);
    lab.expect(0, "apply --yes");
    assert_has(&lab.expect(1, "rollout undo web"), &["no earlier revision"]);

    assert_has(&lab.expect(3, "apply --yes -Dweb=broken -Dagent=False"), &["- job shop-agent", "rolling back"]);
    wait_for("the rollback", || lab.expect(0, "status web").contains("rolled back"));
    assert_eq!(lab.get("job/shop-agent")["Stop"], true);
    lab.nomad(&["system", "gc"]);
    assert_has(&lab.expect(1, "rollout undo web"), &["already at its last good revision"]);
    lab.assert_serves("1");
    let applied = lab.expect(0, "apply --yes");
    assert!(applied.contains("job shop-agent") && !applied.contains("job shop-migrate"), "{applied}");
    assert_has(&lab.expect(0, "status web"), &["done"]);
    assert_eq!(lab.get("job/shop-agent")["Stop"], false);
}

fn a_concurrent_change_is_not_overwritten(lab: &NomadLab) {
    let version = || lab.get("job/shop-migrate")["Version"].clone();
    let before = version();
    let mut apply = lab.environment.command();
    apply.args(["apply", "--yes", "--on", "nomad", "-Dmigration=until+[+-e+/alloc/go+];do+sleep+1;done", "-Dweb=3"]);
    let apply = apply.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for("the migration", || version() != before);
    lab.nomad(&["job", "scale", "-detach", "shop-web", "1"]);
    wait_for("the migration to run", || {
        let all = lab.get("job/shop-migrate/allocations");
        let Some(running) = all.as_array().unwrap().iter().find(|one| one["ClientStatus"] == "running") else {
            return false;
        };
        lab.environment.write(&format!("nomad/alloc/{}/alloc/go", text(&running["ID"])), "");
        true
    });
    let outcome = apply.wait_with_output().unwrap();
    assert_has(&String::from_utf8_lossy(&outcome.stderr), &["conflicting job modify index"]);
}

fn failures_after_a_deployment_are_reported(lab: &NomadLab) {
    let file = r#"
cluster("late")
def app(name, script, **more):
    service(name, run = exec(["/bin/busybox", "sh", "-c", script]), stop_grace = "1s", drain = "0s", update = rolling(healthy_for = "1s"), **more)
WAIT = "until test -e /alloc/fail; do sleep 1; done"
app("crash", WAIT)
app("deaf", "nc -ll -p $PORT_MAIN -e true & " + WAIT + "; kill $$!; sleep 999", ports = {"main": dynamic()}, health = tcp("main"))
"#;
    lab.environment.write("icefield.star", file);
    lab.expect(0, "apply --yes");
    for job in ["crash", "deaf"] {
        let allocations = lab.get(&format!("job/late-{job}/allocations"));
        lab.environment.write(&format!("nomad/alloc/{}/alloc/fail", text(&allocations[0]["ID"])), "");
    }
    wait_for("the crash loop", || lab.expect(0, "status crash").contains("is restarting"));
    wait_for("the failing check", || lab.expect(0, "status deaf").contains("fails its readiness check"));
    assert_has(&lab.expect(4, "apply --yes --timeout 3s"), &["crash: 0/1 healthy", "deaf: 0/1 healthy"]);
    lab.nomad(&["job", "stop", "-detach", "late-crash", "late-deaf"]);
}
