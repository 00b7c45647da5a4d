use std::collections::BTreeMap;
use std::io::{self};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use icefield_process::{Run, SHORT};
use icefield_spec::Name;
use serde_json::Value;

use crate::system::run;

/// The `kubectl` binary with the kubeconfig of one cluster. The user's current context is never used: it may be another cluster.
#[derive(Debug, Clone)]
pub struct Kubectl {
    /// The path of the kubeconfig file.
    pub kubeconfig: PathBuf,
}

impl Kubectl {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("kubectl");
        command.arg("--kubeconfig").arg(&self.kubeconfig).arg("--request-timeout=30s").args(arguments);
        command
    }

    /// Lists all nodes. The value is false if the kubelet has stopped reporting.
    ///
    /// # Errors
    /// The API server is unreachable.
    pub fn nodes(&self) -> io::Result<BTreeMap<String, bool>> {
        const COLUMNS: &str =
            r#"jsonpath={range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}"#;
        let text = Run::new(&mut self.command(&["get", "nodes", "--output", COLUMNS]), SHORT).stdout_text()?;
        let nodes = text.lines().filter_map(|line| line.split_once(' '));
        Ok(nodes.map(|(name, ready)| (name.to_owned(), ready != "Unknown")).collect())
    }

    /// Evicts the pods of nodes, within their disruption budgets.
    ///
    /// # Errors
    /// A pod has no controller, or is still there after `timeout`.
    pub fn drain(&self, nodes: &[Name], timeout: Duration) -> io::Result<()> {
        let timeout = format!("--timeout={}s", timeout.as_secs().max(1));
        self.on_nodes(&["drain", "--ignore-daemonsets", "--delete-emptydir-data", &timeout], nodes)
    }

    /// Marks nodes schedulable again.
    ///
    /// # Errors
    /// The API server is unreachable.
    pub fn uncordon(&self, nodes: &[Name]) -> io::Result<()> {
        self.on_nodes(&["uncordon"], nodes)
    }

    /// Deletes nodes.
    ///
    /// # Errors
    /// The API server is unreachable.
    pub fn delete(&self, nodes: &[Name]) -> io::Result<()> {
        self.on_nodes(&["delete", "node", "--ignore-not-found"], nodes)
    }

    fn on_nodes(&self, arguments: &[&str], nodes: &[Name]) -> io::Result<()> {
        if nodes.is_empty() {
            return Ok(());
        }
        run(self.command(arguments).args(nodes.iter().map(Name::as_str))).map(drop)
    }

    pub(super) fn create(&self, object: &Value) -> io::Result<()> {
        Run::new(&mut self.command(&["create", "--filename", "-"]), SHORT)
            .input(object.to_string().as_bytes())
            .stdout_text()
            .map(drop)
    }
}
