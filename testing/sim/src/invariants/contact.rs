//! No agent loses the cluster while most servers are alive. Once all faults are over, each agent has contact with a
//! leader again, although it was started with the first servers only, and all of those may have been replaced or moved.

use icefield_spec::Name;

pub(crate) const NAME: &str = "no agent loses the cluster";

/// The longest time between two responses when there are no faults, in milliseconds.
const GAP: u64 = 1_000;

/// Finds an agent that has no contact with a leader. `heard` has the time of each agent's last contact; like `now`, it
/// is in milliseconds since the start.
pub(crate) fn check(heard: &[(Name, u64)], now: u64) -> Result<(), String> {
    match heard.iter().find(|(_, last)| last + GAP < now) {
        Some((node, last)) => Err(format!("the agent of {node} last reached a leader at {last} ms")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_an_agent_without_leader_contact() {
        let heard = |last| [(Name::new("n1").unwrap(), 900), (Name::new("n2").unwrap(), last)];
        assert_eq!(check(&heard(800), 1_800), Ok(()));
        assert!(check(&heard(799), 1_800).is_err());
    }
}
