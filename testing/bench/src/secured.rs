use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use icefield_client::{Client, Http, HttpOptions};
use icefield_lab::cluster::{LocalCluster, TestEnvironment};
use icefield_pki::{UserToken, joining_config};

use crate::dev_cluster::binary;
use crate::processes::die_with_parent;
use crate::server_group::{reserve_addresses, resident_kib};
use crate::{Common, Failure};

/// A cluster with TLS, and its first admin.
pub(crate) struct SecureCluster {
    pub(crate) local: LocalCluster,
    /// The address of the first server.
    pub(crate) address: String,
    pub(crate) token: UserToken,
}

impl SecureCluster {
    /// Starts a server, with `open_files` as its limit of open files if that is given.
    pub(crate) fn start(common: &Common, open_files: Option<u32>) -> Result<Self, Failure> {
        Self::of(&binary(common)?, open_files)
    }

    pub(crate) fn of(binary: &Path, open_files: Option<u32>) -> Result<Self, Failure> {
        let mut local = LocalCluster::new(TestEnvironment::of(binary), Ipv4Addr::LOCALHOST);
        let limit = open_files.map(|files| format!("--nofile={files}"));
        let mut command =
            local.environment.command_through(&Vec::from_iter(limit.iter().flat_map(|limit| ["prlimit", limit])));
        command.args(local.server_arguments("s1", &["--new-cluster", &die_with_parent()]));
        local.start_process("s1", &mut command, &Default::default());
        Ok(Self { token: local.log_in().parse()?, address: local.address("s1"), local })
    }

    /// Returns a client with connections of its own, logged in as the first admin.
    pub(crate) fn client(&self) -> Client {
        self.client_of([self.local.url("s1")])
    }

    pub(crate) fn client_of(&self, urls: impl IntoIterator<Item = String>) -> Client {
        let http = Http::new(HttpOptions::default(), Some(joining_config(self.token.authority())));
        Client::over(http, urls).with_token(&self.token.reveal())
    }

    /// Returns a command that runs `icefield` as the first admin, by way of the programs in `wrapper`.
    pub(crate) fn command(&self, wrapper: &[&str]) -> Command {
        self.local.environment.command_through(wrapper)
    }

    /// Runs `icefield` as the first admin, and returns its output.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String, Failure> {
        Ok(self.local.environment.try_run(arguments)?.trim().to_owned())
    }

    /// Applies a file with this text.
    pub(crate) fn apply(&self, text: &str) -> Result<(), Failure> {
        self.local.environment.write("icefield.star", text);
        self.run(&["apply", "--yes"]).map(drop)
    }

    /// Starts the agent of a node, and returns the address of the agent's own API.
    pub(crate) fn agent(&mut self, node: &str) -> Result<String, Failure> {
        let join = self.run(&["auth", "join-token", "create", "--node", node])?;
        let listen = reserve_addresses(1)?.remove(0);
        self.local.agent(
            node,
            &["s1"],
            &["--address", "127.0.0.1", "--listen", &listen, "--no-peers", "--join", &join, &die_with_parent()],
        );
        Ok(listen)
    }

    /// Starts `icefield machine join` with a seed, as the machine with this number.
    pub(crate) fn machine(&mut self, seed: &Path, number: u16) {
        let name = format!("machine-{number}");
        let mut command = self.command(&[]);
        command
            .args(["machine", "join", "--no-setup", "--port", "0", "--seed"])
            .arg(seed)
            .arg("--data")
            .arg(self.local.data(&name));
        self.local.start_process(&name, command.args(["--", &die_with_parent()]), &Default::default());
    }

    /// Starts the server's git endpoint with SSH at `address`. Returns the PIDs of the server and of the endpoint.
    pub(crate) fn git_endpoint(&mut self, address: &str) -> [u32; 2] {
        let mut command = self.command(&[]);
        command
            .args(["git", "serve", "--server", &self.local.url("s1"), "--ssh", address, "--data"])
            .arg(self.local.data("s1"));
        [self.local.pid("s1"), self.local.start_process("git", command.arg(die_with_parent()), &Default::default())]
    }

    /// Returns the server's memory in MiB, a second after the last request, when it has freed its buffers.
    pub(crate) async fn settled(&self) -> Result<f64, Failure> {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(resident_kib(self.local.pid("s1"))? as f64 / 1024.0)
    }
}
