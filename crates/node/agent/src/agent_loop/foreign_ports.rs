use std::collections::BTreeMap;
use std::time::Duration;

use icefield_runtime::time::Moment;

/// The time for which a port is avoided after a process outside the cluster was found using it.
const AVOID_TTL: Duration = Duration::from_secs(600);

/// The dynamic ports of this node that programs outside the cluster use. The servers give the replicas other ports.
#[derive(Debug, Default)]
pub(super) struct ForeignPorts {
    /// The ports, each with its expiry time.
    ports: BTreeMap<u16, Moment>,
}

impl ForeignPorts {
    /// Records that a foreign program uses `port`.
    pub(super) fn add(&mut self, port: u16, now: Moment) {
        self.ports.insert(port, now + AVOID_TTL);
    }

    /// Forgets `port`, because a replica has it after all.
    pub(super) fn remove(&mut self, port: u16) {
        self.ports.remove(&port);
    }

    /// Returns the ports that are in use at `now`, and forgets those that may be used again.
    pub(super) fn current(&mut self, now: Moment) -> Vec<u16> {
        self.ports.retain(|_, until| *until > now);
        self.ports.keys().copied().collect()
    }

    /// Returns when the next port may be used again.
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
