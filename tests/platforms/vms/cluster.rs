//! A cluster whose nodes are guests.

use std::fs::{self, File};
use std::process::{Child, Stdio};

use icefield_lab::Hosts;
use serde_json::Value;

use super::guest::Guest;
use crate::common::TestEnvironment;
use crate::common::secure::wait_for;

/// A cluster with one server, which is a process on a host of its own. That is also the host of the test's thread.
pub(crate) struct Cluster {
    pub(crate) environment: TestEnvironment,
    pub(crate) hosts: Hosts,
    server: Child,
    url: String,
}

impl Cluster {
    /// Starts the server, and logs in as the first admin.
    pub(crate) fn start() -> Self {
        let hosts = Hosts::new(1).unwrap();
        Hosts::enter(&hosts.namespace(1)).unwrap();
        let environment = TestEnvironment::new();
        let address = format!("{}:7700", Hosts::address(1));
        let mut command = environment.command();
        command.args(["server", "--name", "server", "--listen", &address, "--new-cluster", "--data"]);
        let log = File::create(environment.path("server.log")).unwrap();
        let server = command.arg(environment.path("server")).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let cluster = Self { environment, hosts, server, url: format!("https://{address}") };
        let token = cluster.environment.path("server/admin-token");
        wait_for("the first admin's token", || token.exists());
        let token = fs::read_to_string(token).unwrap();
        wait_for("the first login", || {
            cluster.environment.run(["login", &cluster.url, "--token", token.trim()]).code == Some(0)
        });
        cluster
    }

    /// Joins a guest to the cluster with `icefield install`.
    pub(crate) fn join(&self, guest: &Guest, node: &str) {
        self.join_as(guest, node, "root");
    }

    /// Like [`join`](Self::join), with an agent that runs as this user of the guest.
    pub(crate) fn join_as(&self, guest: &Guest, node: &str, user: &str) {
        let token = self.environment.ok(["auth", "join-token", "create", "--node", node]);
        let address = guest.address();
        let url = &self.url;
        let token = token.trim();
        guest.shell(&format!(
            "mkdir -p /etc/systemd/system/icefield-agent.service.d
             printf '[Service]\\nUser={user}\\n' > /etc/systemd/system/icefield-agent.service.d/user.conf
             icefield install --yes --no-packages --name {node} --address {address} --server {url} --token {token}"
        ));
        guest.until("its agent is heard of", |_| self.has_joined(node));
    }

    fn has_joined(&self, node: &str) -> bool {
        let answer = self.environment.json(["events", "--json"]);
        let subject = format!("node {node}");
        answer["events"]
            .as_array()
            .unwrap()
            .iter()
            .any(|event| event["subject"] == subject && event["message"] == "joined")
    }

    /// Returns the status of the only replica of a service.
    pub(crate) fn replica(&self, service: &str) -> Value {
        let status = self.environment.json(["status", "--json"]);
        crate::common::service(&status, service)["replicas"][0].clone()
    }

    /// Returns what `icefield node list` shows of a node.
    pub(crate) fn node(&self, name: &str) -> Value {
        let answer = self.environment.json(["node", "list", "--json"]);
        let mut nodes = answer["nodes"].as_array().unwrap().iter();
        nodes.find(|node| node["name"] == name).unwrap().clone()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.environment.run(["events"]).stdout);
            eprintln!("--- server\n{}", fs::read_to_string(self.environment.path("server.log")).unwrap_or_default());
        }
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
