//! The number of a node's generation only rises, both on each server and for the agent.

use std::collections::BTreeMap;

use icefield_cluster::State;
use icefield_plan::GenerationNumber;
use icefield_spec::Name;

pub(crate) const NAME: &str = "generations are monotonic";

/// The newest generation of each node that each server has shown since its start.
#[derive(Debug, Default)]
pub(crate) struct Generations {
    seen: BTreeMap<u64, BTreeMap<Name, GenerationNumber>>,
}

impl Generations {
    /// Compares the state of the server with the start number `incarnation` with its earlier states.
    pub(crate) fn check(&mut self, incarnation: u64, state: &State) -> Result<(), String> {
        let seen = self.seen.entry(incarnation).or_default();
        for (node, record) in &state.nodes {
            let before = seen.insert(node.clone(), record.generation).unwrap_or_default();
            if record.generation < before {
                return Err(format!("the generation of {node} fell from {before} to {}", record.generation));
            }
        }
        Ok(())
    }
}

/// Checks the newest generation that an agent is offered against the one it has.
pub(crate) fn offered(node: &Name, has: GenerationNumber, given: GenerationNumber) -> Result<(), String> {
    if given >= has {
        return Ok(());
    }
    Err(format!("the agent of {node} has generation {has}, and was given {given} as the newest"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_given_no_older_one() {
        let node = Name::new("n1").unwrap();
        let [older, newer] = [2, 3].map(GenerationNumber::new);
        assert_eq!(offered(&node, newer, newer), Ok(()));
        assert!(offered(&node, newer, older).is_err());
    }
}
