//! Attacks by the deployer of the namespace `shop` on the namespace `bank`, on a node, and on the server.

mod backups;
mod exhaustion;
mod fuzz;
mod network;
mod node;
mod reads;
mod routes;
mod sandbox;

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use icefield_lab::{Hosts, TestImage, require};
use serde_json::{Value, json};

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{Outcome, assert_has, volume_data};

/// A string that only `bank` and the operators may see.
const CANARY: &str = "canary-7f3a9c1e";

/// The functions that the teams' files use.
const PRELUDE: &str = r#"
def program(name, script = "true", **more):
    service(name, run = exec(["sh", "-c", script + "; exec sleep 9999"]), update = rolling(healthy_for = "100ms"), **more)
def boxed(name, script = "true", **more):
    run = container(archive("image.tar"), ["sh", "-c", script + "; exec sleep 9999"], init = True)
    service(name, run = run, update = rolling(healthy_for = "100ms"), **more)
"#;

/// Declares a team that may run `program`s. The nodes must still hold against such a team, as far as they can.
const TRUSTED: &str = r#"
def trusted(name, ports = [], **more):
    namespace(name, host_processes = True, ports = ports + [5353, 6379, 6380, 8081, 8200, 8300, 9001, 9002, 9003], **more)
"#;

/// A server, and a node with its own network whose agent runs as root.
struct Fleet {
    cluster: LocalCluster,
    hosts: Hosts,
    tokens: BTreeMap<&'static str, String>,
}

impl Fleet {
    /// The hosts of the node, and of the server and the test.
    const NODE: u16 = 1;
    const SERVER: u16 = 2;

    /// Starts a cluster whose fleet also declares `more`.
    fn start(more: &str) -> Self {
        Self::start_after(more, "")
    }

    /// Like [`Self::start`]. `script` runs before the agent, in its mount namespace, with its command line and its directory `$DATA`.
    fn start_after(more: &str, script: &str) -> Self {
        require::root();
        require::programs(&["curl", "nft", "podman", "/bin/busybox"]);
        let hosts = Hosts::new(Self::SERVER).expect("cannot create network namespaces");
        Hosts::enter(&hosts.namespace(Self::SERVER)).unwrap();
        let mut cluster = LocalCluster::start_at(Hosts::address(Self::SERVER));
        let mut agent = hosts.agent_command(Self::NODE);
        agent.env("DATA", cluster.data("n1"));
        agent.args(["sh", "-ec", &format!("{script}\nexec \"$@\""), "sh"]);
        agent.arg(cluster.environment.command().get_program()).args(["agent", "--node", "n1"]);
        agent.args(["--address", &Self::node().to_string(), "--server", &cluster.url("s1")]);
        agent.args(["--join", &cluster.token(&["auth", "join-token", "create"]), "--data"]).arg(cluster.data("n1"));
        cluster.start_process("n1", &mut agent, &BTreeMap::new());
        cluster.wait_for_heartbeat(&["n1"]);
        TestImage::busybox().write_archive(&cluster.environment.path("image.tar"));
        let token =
            |team| (team, cluster.token(&["auth", "token", "create", team, "--role", "deployer", "--namespace", team]));
        let fleet = Self { tokens: ["shop", "bank"].map(token).into(), cluster, hosts };
        fleet.declare(more);
        fleet
    }

    fn node() -> Ipv4Addr {
        Hosts::address(Self::NODE)
    }

    /// Applies the fleet's stack as an admin. The teams that `more` does not declare are [`TRUSTED`].
    fn declare(&self, more: &str) {
        let mut text = format!("cluster(\"c\")\nnode(\"n1\", cpu = 8, memory = \"8GiB\")\n{PRELUDE}{TRUSTED}{more}\n");
        for team in self.tokens.keys().filter(|team| !more.contains(&format!("({team:?}"))) {
            text += &format!("trusted({team:?})\n");
        }
        self.cluster.environment.write("icefield.star", &text);
        self.cluster.environment.ok(["apply", "--yes"]);
    }

    fn run(&self, team: &str, arguments: &[&str]) -> Outcome {
        self.cluster.run_as(&self.tokens[team], arguments)
    }

    #[track_caller]
    fn ok(&self, team: &str, arguments: &[&str]) -> String {
        let outcome = self.run(team, arguments);
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
        outcome.stdout
    }

    fn try_apply(&self, team: &str, text: &str, option: &str) -> Outcome {
        self.cluster.environment.write("team.star", &format!("{PRELUDE}{text}\n"));
        self.run(team, &["apply", "-s", team, "team.star", "--yes", option])
    }

    /// Applies a team's stack, and waits until it runs.
    #[track_caller]
    fn apply(&self, team: &str, text: &str) {
        let outcome = self.try_apply(team, text, "--timeout=3m");
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
    }

    /// Applies the stack of `shop`, which may never become ready.
    #[track_caller]
    fn submit(&self, text: &str) {
        let outcome = self.try_apply("shop", text, "--no-wait");
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
    }

    #[track_caller]
    fn assert_rejected(&self, text: &str, reason: &str) {
        let outcome = self.try_apply("shop", text, "--no-wait");
        assert_ne!(outcome.code, Some(0), "{outcome:#?}");
        assert_has(&outcome.stderr, &[reason]);
    }

    /// Runs a script in the first replica of a service with `exec`, and returns all its output.
    fn exec(&self, team: &str, service: &str, script: &str) -> String {
        let outcome = self.run(team, &["exec", &format!("{team}/{service}/0"), "--", "sh", "-c", script]);
        outcome.stdout + &outcome.stderr
    }

    /// Waits until the status that a team sees contains `text`, and returns it.
    fn until_status_has(&self, team: &str, text: &str) -> String {
        let mut status = String::new();
        wait_for(text, || {
            status = self.ok(team, &["status", "--json"]);
            status.contains(text)
        });
        status
    }

    fn curl(&self, team: &str, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--insecure", "--no-buffer", "--noproxy", "*", "--max-time", "60"]);
        curl.args(["--oauth2-bearer", &self.tokens[team]]).arg(self.cluster.url("s1") + path);
        curl
    }

    /// Sends a request that bypasses the CLI's validation. Returns the status (0 without a response) and the body.
    fn request(&self, team: &str, path: &str, body: Option<&Value>) -> (u16, String) {
        let mut curl = self.curl(team, path);
        if let Some(body) = body {
            let file = self.cluster.environment.write("request.json", &body.to_string());
            curl.args(["--json", "@-"]).stdin(fs::File::open(file).unwrap());
        }
        let output = Outcome::from(curl.args(["--write-out", "\n%{http_code}"]).output().unwrap()).stdout;
        let (body, status) = output.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), body.to_owned())
    }

    /// Applies the service `shop/web`, whose unit has these fields, as JSON.
    fn apply_unit(&self, mut unit: Value) -> (u16, String) {
        unit["cpu"] = "10m".into();
        unit["memory"] = "64MiB".into();
        let spec = json!({"schema": 1, "cluster": "c", "services": {"shop/web": {"namespace": "shop", "replicas": 1, "unit": unit}}});
        self.request("shop", "/v1/apply", Some(&json!({"spec": spec, "stack": {"name": "shop"}})))
    }

    fn spec(&self, team: &str) -> Value {
        serde_json::from_str(&self.request(team, "/v1/spec", None).1).unwrap()
    }

    fn volume(&self, replica: &str) -> PathBuf {
        volume_data(&self.cluster.data("n1"), replica).unwrap()
    }
}
