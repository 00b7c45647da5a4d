//! The files that make a Windows machine a node, by a distribution of WSL 2.

use std::collections::BTreeSet;

use icefield_spec::{Machine, Name, Spec};
use serde::{Deserialize, Serialize};

use crate::{Infrastructure, NamedFile};

/// The settings of a Windows machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wsl {
    /// The name of the distribution that runs the agent.
    pub distribution: Name,
}

/// The configuration within the distribution. Services must reach neither the drives nor the programs of Windows.
const WSL_CONF: &str = "\
[boot]
systemd=true

[automount]
enabled=false

[interop]
enabled=false
appendWindowsPath=false
";

impl Infrastructure {
    /// Returns a directory for each Windows node or pool. `agent_ports` are the ports that every agent listens on.
    pub fn wsl_files(&self, spec: &Spec, agent_ports: &[u16]) -> Vec<NamedFile> {
        let mark = format!("# Made by Icefield from the cluster \"{}\"; edits are lost.\n", spec.cluster);
        let mut files = Vec::new();
        for (name, wsl) in &self.windows {
            let node = spec.nodes.get(name);
            let Some(machine) = node.map(|node| &node.machine).or(spec.pools.get(name).map(|pool| &pool.machine))
            else {
                continue;
            };
            let script = include_str!("install.ps1")
                .replace("@NAME@", if node.is_some() { name.as_str() } else { "" })
                .replace("@POOL@", name.as_str())
                .replace(
                    "@ADDRESS@",
                    node.and_then(|node| node.address.as_deref())
                        .filter(|text| text.parse::<std::net::IpAddr>().is_ok())
                        .unwrap_or_default(),
                )
                .replace("@DISTRIBUTION@", wsl.distribution.as_str())
                .replace("@PORTS@", &ports(spec, machine, agent_ports));
            let own = [("install.ps1", script), (".wslconfig", wslconfig(machine)), ("wsl.conf", WSL_CONF.into())];
            files.extend(own.map(|(file, text)| (format!("{name}/{file}"), format!("{mark}{text}"))));
        }
        files
    }
}

/// Returns the ports that a machine may listen on, as the items of a list in PowerShell.
fn ports(spec: &Spec, machine: &Machine, agent_ports: &[u16]) -> String {
    let units = spec.services.values().map(|service| &service.unit).chain(spec.jobs.values().map(|job| &job.unit));
    let fixed = units.flat_map(|unit| unit.ports.values()).filter_map(|port| port.number());
    let single: BTreeSet<u16> = fixed.chain(agent_ports.iter().copied()).collect();
    let all = single.iter().map(u16::to_string).chain([machine.ports.to_string()]);
    all.map(|ports| format!("'{ports}'")).collect::<Vec<_>>().join(", ")
}

/// Returns the settings of WSL's virtual machine. It has 1 GiB more than the replicas get, for the system and the agent.
fn wslconfig(machine: &Machine) -> String {
    let cores = machine.cpu.millis().div_ceil(1_000).max(1);
    let memory = machine.memory.get().div_ceil(1 << 20) + 1_024;
    format!(
        "[wsl2]\nprocessors={cores}\nmemory={memory}MB\nnetworkingMode=mirrored\nvmIdleTimeout=-1\n\n[general]\ninstanceIdleTimeout=-1\n"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn has_syntax_errors(script: &str) -> bool {
        let mut parser = tree_sitter::Parser::new();
        parser.set_language(&tree_sitter_powershell::LANGUAGE.into()).unwrap();
        parser.parse(script, None).unwrap().root_node().has_error()
    }

    #[test]
    fn the_scripts_of_a_node_and_of_a_pool_are_powershell() {
        let machine = json!({"cpu": "1500m", "memory": "4GiB"});
        let unit = json!({"run": {"kind": "exec", "command": ["a"]}, "cpu": "1", "memory": "1GiB", "ports": {"a": {"fixed": 80}}});
        let spec = json!({"schema": 1, "cluster": "shop", "nodes": {"desk": {"address": "10.0.0.5", "machine": machine}},
            "pools": {"lab": {"count": 9, "machine": machine}}, "services": {"web": {"replicas": 1, "unit": unit}}});
        let wsl = |name: &str| (name.parse().unwrap(), Wsl { distribution: "icefield".parse().unwrap() });
        let infrastructure = Infrastructure { windows: [wsl("desk"), wsl("lab")].into(), ..Infrastructure::default() };
        let files = infrastructure.wsl_files(&serde_json::from_value(spec).unwrap(), &[7701]);
        assert_eq!(files.len(), 6);
        for (path, script) in files.iter().filter(|(path, _)| path.ends_with(".ps1")) {
            assert!(!has_syntax_errors(script), "{path}");
            assert!(has_syntax_errors(&script.replacen(") {", " {", 1)), "the parser notices mistakes");
            assert!(script.contains("@('80', '7701', '20000-31999')"), "{script}");
            // Windows PowerShell reads a file without a byte order mark in the system's code page.
            assert!(script.is_ascii());
        }
        assert!(files[1].1.contains("processors=2\nmemory=5120MB\n"), "{}", files[1].1);
    }
}
