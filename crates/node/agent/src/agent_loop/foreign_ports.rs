use std::collections::BTreeMap;
use std::time::Duration;

use icefield_agent_core::Moment;

/// The time for which a port is avoided after a process outside the cluster was found using it.
const AVOID_TTL: Duration = Duration::from_secs(600);

/// Dynamic ports that are bound by unmanaged processes. The servers avoid them when allocating ports.
#[derive(Debug, Default)]
pub(super) struct ForeignPorts {
    /// The ports, each with its expiry time.
    ports: BTreeMap<u16, Moment>,
}

impl ForeignPorts {
    /// Records that an unmanaged process has bound `port`.
    pub(super) fn add(&mut self, port: u16, now: Moment) {
        self.ports.insert(port, now + AVOID_TTL);
    }

    /// Removes `port`, which turned out to belong to a replica.
    pub(super) fn remove(&mut self, port: u16) {
        self.ports.remove(&port);
    }

    /// Drops expired entries and returns the remaining ports.
    pub(super) fn current(&mut self, now: Moment) -> Vec<u16> {
        self.ports.retain(|_, until| *until > now);
        self.ports.keys().copied().collect()
    }

    /// Returns the earliest expiry time.
    pub(super) fn next(&self) -> Option<Moment> {
        self.ports.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_port_is_avoided_until_its_ttl_expires() {
        let mut ports = ForeignPorts::default();
        let start = Duration::from_secs(5);
        assert_eq!(ports.next(), None);
        ports.add(20_001, start);
        ports.add(20_000, start + AVOID_TTL / 2);
        assert_eq!(ports.current(start), [20_000, 20_001]);
        assert_eq!(ports.next(), Some(start + AVOID_TTL));
        assert_eq!(ports.current(start + AVOID_TTL), [20_000]);
        ports.remove(20_000);
        assert_eq!((ports.current(start), ports.next()), (vec![], None));
    }
}
