//! Keeps a run off the nodes whose CPU architecture cannot execute this program.

use std::collections::BTreeMap;

use icefield::paint::style;
use icefield::{CommandError, output};
use icefield_spec::{Condition, Machine, Spec};

/// Returns the `require` rules that exclude the nodes of `fleet` which cannot run a binary for `system`, such as `x86_64-linux`.
///
/// # Errors
/// No node can run it.
pub(super) fn require(fleet: &Spec, system: &str) -> Result<BTreeMap<String, Condition>, CommandError> {
    let is_declared = |system: &str| fleet.fleet().any(|node| node.machine.system == system);
    let wanted = if is_declared(system) || fleet.node_count() == 0 {
        system
    } else if is_declared(Machine::DEFAULT_SYSTEM) {
        // Agents do not report their architecture, and the default may be wrong, as in a dev cluster on an ARM laptop.
        output::print_to_stderr(&format!(
            "{} no node declares system = {system:?}; the run fails on nodes of another architecture\n",
            style("warning:").for_stderr().yellow().bold()
        ));
        Machine::DEFAULT_SYSTEM
    } else {
        return Err(CommandError::new(format!(
            "this icefield-quantum is built for {system}, and no node has that system"
        ))
        .hint("start the run from a machine with the architecture of the nodes"));
    };
    let nodes = fleet.nodes.iter().map(|(name, node)| ("node", name, &node.machine));
    let pools = fleet.pools.iter().map(|(name, pool)| ("pool", name, &pool.machine));
    let mut rules = BTreeMap::<String, Condition>::new();
    for (label, name, machine) in nodes.chain(pools) {
        if machine.system != wanted {
            rules.entry(label.to_owned()).or_default().none_of.push(name.to_string());
        }
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    const ARM: &str = "aarch64-linux";
    const X86: &str = "x86_64-linux";

    /// Returns the rules for a binary in a fleet of the node `n` and the pool `p`.
    fn rules(binary: &str, node: &str, pool: &str) -> Option<Value> {
        let machine = |system| json!({"system": system, "cpu": "4", "memory": "1GiB"});
        let mut fleet = Spec::empty("lab".parse().unwrap());
        fleet.nodes = from_value(json!({"n": {"machine": machine(node)}})).unwrap();
        fleet.pools = from_value(json!({"p": {"count": 2, "machine": machine(pool)}})).unwrap();
        require(&fleet, binary).ok().map(|rules| json!(rules))
    }

    #[test]
    fn nodes_and_pools_of_other_systems_are_excluded() {
        assert_eq!(rules(X86, X86, X86), Some(json!({})));
        assert_eq!(rules(X86, X86, ARM), Some(json!({"pool": {"not_in": ["p"]}})));
        assert_eq!(rules(ARM, X86, ARM), Some(json!({"node": {"not_in": ["n"]}})));
    }

    #[test]
    fn without_a_matching_node_only_the_default_system_is_tried() {
        assert_eq!(rules(ARM, X86, X86), Some(json!({})));
        assert_eq!(rules(X86, ARM, ARM), None);
    }
}
