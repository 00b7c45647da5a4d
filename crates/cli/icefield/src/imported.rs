use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use icefield_nix::{Configuration, Deployment};
use icefield_spec::{Bytes, Cpu, IMPLIED_LABELS, Name};

/// A declaration generated from the NixOS configurations of a flake: a node and a base for each.
pub(crate) struct Imported {
    /// The cluster's name.
    pub(crate) cluster: Name,
    /// The reference to the flake, as it stands in the declaration.
    pub(crate) flake: String,
    /// The CPU to declare for each node.
    pub(crate) cpu: Cpu,
    /// The memory to declare for each node.
    pub(crate) memory: Bytes,
    /// The configurations by their names in the flake.
    pub(crate) configurations: BTreeMap<String, Configuration>,
    /// The names of the configurations that could not be evaluated.
    pub(crate) skipped: Vec<String>,
}

/// The comment at the top of the declaration.
const HEAD: &str = "\
# A base and a node for each NixOS configuration of the flake, by `icefield import`; from here on it is yours to edit.
# Configurations do not say how much a machine has: put in what services may use of each.
";

impl Imported {
    /// Returns the declaration in Starlark, or the reason why it cannot be made.
    pub(crate) fn text(&self) -> Result<String, String> {
        let mut out = String::from(HEAD);
        for name in &self.skipped {
            let _ = writeln!(out, "# {name:?} is skipped, because it could not be evaluated.");
        }
        let _ = write!(out, "\ncluster({})\n", quoted(self.cluster.as_str()));
        let mut taken: BTreeMap<Name, &str> = BTreeMap::new();
        for (configured, configuration) in &self.configurations {
            let node = name_of(configured.strip_prefix("colmena.").unwrap_or(configured));
            let node = node.ok_or_else(|| format!("cannot derive a node name from {configured:?}"))?;
            if let Some(other) = taken.insert(node.clone(), configured) {
                return Err(format!("{other:?} and {configured:?} would both be the node {node}"));
            }
            let name = node;
            let node = quoted(name.as_str());
            let flake = quoted(&format!("{}#{configured}", self.flake));
            let _ = write!(out, "\nbase({node}, flake = {flake})\nnode({node}, base = {node}");
            let addresses = addresses(configuration);
            if let [address] = addresses {
                let _ = write!(out, ", address = {}", quoted(address));
            }
            let _ = write!(out, ", cpu = {}, memory = {}", amount(self.cpu), quoted(&self.memory.to_string()));
            if configuration.system != "x86_64-linux" {
                let _ = write!(out, ", system = {}", quoted(&configuration.system));
            }
            let tags =
                configuration.deployment.iter().flat_map(|deployment| &deployment.tags).filter_map(|tag| name_of(tag));
            let labels: BTreeSet<String> = tags.map(|tag| label(&tag)).collect();
            if !labels.is_empty() {
                let _ = write!(out, ", labels = {{{}}}", Vec::from_iter(labels).join(", "));
            }
            out.push_str(")\n");
            out.extend(configuration.deployment.iter().map(|deployment| notes(&name, addresses, deployment)));
            if let [_, _, ..] = addresses {
                let all = configuration.addresses.join(", ");
                let _ = writeln!(out, "# It has several addresses; set the one that other nodes reach it at: {all}");
            }
        }
        Ok(out)
    }
}

/// Returns the entry of `labels` for a tag of Colmena.
fn label(tag: &Name) -> String {
    let prefix = if IMPLIED_LABELS.contains(&tag.as_str()) { "tag-" } else { "" };
    format!("\"{prefix}{tag}\": \"true\"")
}

/// Returns the candidates for a node's address. As with `install`, its only private address wins. Colmena's target counts unless it
/// is a name, which may be an alias of SSH.
fn addresses(configuration: &Configuration) -> &[String] {
    let is_private = |address: &&String| address.parse().is_ok_and(|address: Ipv4Addr| address.is_private());
    if let [only] = configuration.addresses.iter().filter(is_private).collect::<Vec<_>>()[..] {
        return std::slice::from_ref(only);
    }
    match configuration.deployment.as_ref().and_then(|deployment| deployment.target_host.as_ref()) {
        Some(host) if host.parse::<IpAddr>().is_ok() => std::slice::from_ref(host),
        _ => &configuration.addresses,
    }
}

/// Returns comments with the command that installs a node of Colmena, and with what is left out.
fn notes(node: &Name, addresses: &[String], deployment: &Deployment) -> String {
    let mut command = format!("icefield install --name {node}");
    if let Some(host) = &deployment.target_host {
        let user = deployment.target_user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        let port = deployment.target_port.map(|port| format!(":{port}")).unwrap_or_default();
        command += &format!(" --on ssh://{user}{host}{port}");
    }
    if let [address] = addresses {
        command += &format!(" --address {address}");
    }
    let mut notes = format!("# {} [--new-cluster | --as-server]\n", command.escape_debug());
    if deployment.build_on_target {
        notes += "# Instead of deployment.buildOnTarget, use `icefield apply --builder ssh-ng://HOST`.\n";
    }
    if !deployment.keys.is_empty() {
        let _ = writeln!(notes, "# Icefield does not upload its deployment.keys: {:?}", deployment.keys);
    }
    notes
}

/// Turns `text` into a valid name for a node or a cluster: in lower case, and with hyphens for all characters that a name
/// cannot have. `None` if nothing else is left.
pub(crate) fn name_of(text: &str) -> Option<Name> {
    let plain = |c: char| match c.to_ascii_lowercase() {
        c if c.is_ascii_lowercase() || c.is_ascii_digit() => c,
        _ => '-',
    };
    let text: String = text.chars().map(plain).take(Name::MAX_LEN).collect();
    Name::new(text.trim_matches('-')).ok()
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn amount(cpu: Cpu) -> String {
    let text = cpu.to_string();
    if text.bytes().all(|b| b.is_ascii_digit()) { text } else { quoted(&text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imported(configurations: &[(&str, &str, &[&str])]) -> Imported {
        let one = |(name, system, addresses): &(&str, &str, &[&str])| {
            let addresses = addresses.iter().map(|&address| address.to_owned()).collect();
            let configuration = Configuration { deployment: None, system: (*system).into(), addresses };
            ((*name).to_owned(), configuration)
        };
        Imported {
            cluster: Name::new("infra").unwrap(),
            flake: ".".into(),
            cpu: Cpu::from_millis(1_500),
            memory: Bytes::new(1 << 30),
            configurations: configurations.iter().map(one).collect(),
            skipped: vec!["broken".into()],
        }
    }

    #[test]
    fn each_configuration_is_a_base_and_a_node() {
        let text = imported(&[
            ("Web_1.example", "aarch64-linux", &["10.0.0.1"]),
            ("db", "x86_64-linux", &["10.0.0.2", "10.1.0.2"]),
        ]);
        let expected = r##"
cluster("infra")

base("web-1-example", flake = ".#Web_1.example")
node("web-1-example", base = "web-1-example", address = "10.0.0.1", cpu = "1500m", memory = "1GiB", system = "aarch64-linux")

base("db", flake = ".#db")
node("db", base = "db", cpu = "1500m", memory = "1GiB")
# It has several addresses, so name the one that others reach it by: 10.0.0.2, 10.1.0.2
"##;
        let text = text.text().unwrap();
        assert!(text.ends_with(expected), "{text}");
        assert!(text.contains("# \"broken\" is left out"));
    }

    #[test]
    fn duplicate_and_empty_names_are_rejected() {
        let none: &[&str] = &[];
        let error = imported(&[("a_b", "x", none), ("a.b", "x", none)]).text().unwrap_err();
        assert!(error.contains("would both be the node a-b"), "{error}");
        assert!(imported(&[("__", "x", none)]).text().unwrap_err().contains("could name a node"));
    }

    #[test]
    fn a_colmena_node_keeps_its_private_address_and_its_tags() {
        let mut hive = imported(&[("colmena.db", "x86_64-linux", &["203.0.113.7", "10.0.0.9"])]);
        hive.configurations.get_mut("colmena.db").unwrap().deployment = Some(Deployment {
            target_host: Some("203.0.113.7".into()),
            target_user: None,
            target_port: None,
            build_on_target: false,
            tags: vec!["EU_West".into(), "pool".into()],
            keys: Vec::new(),
        });
        let text = hive.text().unwrap();
        assert!(text.contains(r#"labels = {"eu-west": "true", "tag-pool": "true"}"#), "{text}");
        assert!(text.contains("--on ssh://203.0.113.7 --address 10.0.0.9"), "{text}");
    }
}
