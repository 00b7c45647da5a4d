use clap::Args;
use icefield_api::{NodeState, NodeStatus};
use icefield_command::CommandError;
use icefield_nix::NixConfig;
use icefield_spec::Spec;

use crate::args::ClusterArgs;
use crate::connect;

/// The option that selects nodes of the cluster to build on.
#[derive(Debug, Clone, Args)]
pub(crate) struct BuildersArgs {
    /// Build on the ready cluster nodes with this label, as if each were passed as `--builder ssh-ng://ADDRESS`
    #[arg(long, value_name = "LABEL=VALUE", value_parser = label)]
    builders: Option<(String, String)>,
}

impl BuildersArgs {
    /// Returns the selected nodes in the format of `nix --builders`; none if no label is given. `directory` is that of the store
    /// to build for, such as `/nix/store`.
    pub(crate) fn find(&self, cluster: &ClusterArgs, directory: &str) -> Result<Vec<String>, CommandError> {
        let Some((label, value)) = &self.builders else { return Ok(Vec::new()) };
        let client = connect::require(cluster)?;
        let (status, spec) = connect::runtime()?.block_on(async {
            Ok::<_, CommandError>((client.status(None, connect::NO_WAIT).await?, client.spec().await?))
        })?;
        let found = machines(&status.nodes, spec.as_ref(), (label, value), directory);
        if found.is_empty() {
            return Err(CommandError::new(format!("no ready node has the label {label}={value}"))
                .hint("list node labels with `icefield node list --json`, or omit --builders to build locally"));
        }
        Ok(found)
    }
}

/// Returns a line for each ready node with the label: its URL, its system and the number of parallel builds.
fn machines(nodes: &[NodeStatus], spec: Option<&Spec>, (label, value): (&str, &str), directory: &str) -> Vec<String> {
    // Nix assumes that a remote store is in the usual directory, unless the URL names another one.
    let store = if directory == NixConfig::DEFAULT_DIRECTORY { String::new() } else { format!("?store={directory}") };
    let able = nodes
        .iter()
        .filter(|node| node.state == NodeState::Ready && node.labels.get(label).is_some_and(|is| is == value));
    let line = |node: &NodeStatus| {
        let machine = spec?.fleet_node(node.name.as_str())?.machine;
        let parallel = (node.cpu.millis() / 1000).max(1);
        Some(format!("ssh-ng://{}{store} {} - {parallel}", node.address.as_deref()?, machine.system))
    };
    able.filter_map(line).collect()
}

fn label(text: &str) -> Result<(String, String), String> {
    let found = text.split_once('=').filter(|(label, _)| !label.is_empty());
    let (label, value) = found.ok_or("expected LABEL=VALUE, such as role=builder")?;
    Ok((label.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ready_nodes_with_the_label_are_builders() {
        let node = |name: &str, state: &str, role: &str| {
            json!({
                "name": name, "state": state, "labels": {"role": role}, "address": format!("10.0.0.{}", name.len()),
                "cpu": "4", "cpu_used": "0", "memory": "1GiB", "memory_used": "0", "replicas": 0, "generation": 0,
            })
        };
        let nodes = json!([node("a", "ready", "builder"), node("bb", "lost", "builder"), node("ccc", "ready", "web")]);
        let nodes: Vec<NodeStatus> = serde_json::from_value(nodes).unwrap();
        let machine = json!({"machine": {"cpu": "4", "memory": "1GiB", "system": "aarch64-linux"}});
        let spec = json!({"schema": 1, "cluster": "shop", "nodes": {"a": machine, "bb": machine, "ccc": machine}});
        let spec: Spec = serde_json::from_value(spec).unwrap();
        let found = |value, directory| machines(&nodes, Some(&spec), ("role", value), directory);
        assert_eq!(found("builder", "/nix/store"), ["ssh-ng://10.0.0.1 aarch64-linux - 4"]);
        assert_eq!(found("builder", "/x/store"), ["ssh-ng://10.0.0.1?store=/x/store aarch64-linux - 4"]);
        assert!(found("none", "/nix/store").is_empty());
        assert!(label("role").is_err() && label("=x").is_err());
    }
}
