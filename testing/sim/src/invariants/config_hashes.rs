//! Each node's stored hash is that of the config which the state derives for it. An agent rejects any other, so a command that changes a
//! config without starting a generation would leave the node stale.

use icefield_cluster::State;

pub(crate) const NAME: &str = "stored config hashes match the derived configs";

pub(crate) fn check(state: &State) -> Result<(), String> {
    let mut generations = state.nodes.keys().filter_map(|node| state.node_config(node));
    match generations.find(|generation| generation.hash != generation.config.hash()) {
        Some(stale) => {
            Err(format!("the config of {} has changed within generation {}", stale.config.node, stale.number))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::sample;

    #[test]
    fn a_change_without_a_new_generation_is_found() {
        let mut state = sample::Fleet::of(2).state;
        assert_eq!(check(&state), Ok(()));
        state.nodes.get_mut("n1").unwrap().address = "10.0.0.9".into();
        assert!(check(&state).is_err());
    }
}
