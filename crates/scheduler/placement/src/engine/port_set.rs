use std::collections::BTreeSet;

use icefield_spec::{PortClaim, PortRange};

use super::id::ReplicaKey;

/// The ports in use on one node, with their owners.
#[derive(Debug, Clone)]
pub(crate) struct PortSet {
    range: PortRange,
    /// The ports in the range that are excluded from dynamic allocation.
    foreign: BTreeSet<u16>,
    /// The used ports and their owners, sorted by number. A number has two entries if it is used once for each protocol.
    used: Vec<(PortClaim, ReplicaKey)>,
    /// The number of free dynamic ports.
    free: u32,
    /// All ports of the range below this one are in use.
    next: u32,
}

impl PortSet {
    pub(crate) fn new(range: PortRange, foreign: &BTreeSet<u16>) -> Self {
        let foreign: BTreeSet<u16> = foreign.iter().copied().filter(|port| range.contains(*port)).collect();
        let free = range.count() - foreign.len() as u32;
        Self { range, foreign, used: Vec::new(), free, next: u32::from(range.first()) }
    }

    /// Returns true if replicas may have `port` as a dynamic one.
    pub(crate) fn is_dynamic(&self, port: u16) -> bool {
        self.range.contains(port) && !self.foreign.contains(&port)
    }

    /// Returns the number of dynamic ports, whether they are in use or not.
    pub(crate) fn count(&self) -> u32 {
        self.range.count() - self.foreign.len() as u32
    }

    /// Returns the replica whose port clashes with `claim`, if any.
    pub(crate) fn owner(&self, claim: PortClaim) -> Option<ReplicaKey> {
        self.owners(claim).next()
    }

    /// Returns all replicas whose ports clash with `claim`. One may have the port for TCP, and another one for UDP.
    pub(crate) fn owners(&self, claim: PortClaim) -> impl Iterator<Item = ReplicaKey> {
        self.of_number(claim.number).iter().filter(move |(used, _)| used.clashes(claim)).map(|(_, owner)| *owner)
    }

    /// Returns the number of dynamic ports that are left once the ports `besides` are taken too.
    pub(crate) fn free_excluding(&self, besides: &[PortClaim]) -> u32 {
        let is_new = |(at, claim): &(usize, &PortClaim)| {
            self.is_dynamic(claim.number)
                && self.of_number(claim.number).is_empty()
                && !besides[..*at].iter().any(|earlier| earlier.number == claim.number)
        };
        self.free.saturating_sub(besides.iter().enumerate().filter(is_new).count() as u32)
    }

    pub(crate) fn take(&mut self, claim: PortClaim, owner: ReplicaKey) {
        if self.owner(claim).is_none() {
            let is_first = self.of_number(claim.number).is_empty();
            self.used.insert(self.start_of(claim.number), (claim, owner));
            self.free -= u32::from(is_first && self.is_dynamic(claim.number));
        }
    }

    pub(crate) fn release(&mut self, claim: PortClaim) {
        let start = self.start_of(claim.number);
        if let Some(at) = self.of_number(claim.number).iter().position(|(used, _)| *used == claim) {
            self.used.remove(start + at);
            if self.is_dynamic(claim.number) && self.of_number(claim.number).is_empty() {
                self.free += 1;
                self.next = self.next.min(u32::from(claim.number));
            }
        }
    }

    /// Allocates the lowest dynamic port that is free for both protocols, if any.
    pub(crate) fn take_lowest(&mut self, owner: ReplicaKey) -> Option<u16> {
        let mut port = self.next;
        let mut at = self.used.partition_point(|(used, _)| u32::from(used.number) < port);
        loop {
            // A number can have two entries.
            let taken = self.used[at..].iter().take_while(|(used, _)| u32::from(used.number) == port).count();
            if taken == 0 && !u16::try_from(port).is_ok_and(|port| self.foreign.contains(&port)) {
                break;
            }
            at += taken;
            port += 1;
        }
        self.next = port;
        let port = u16::try_from(port).ok().filter(|port| self.range.contains(*port))?;
        self.used.insert(at, (PortClaim::both(port), owner));
        self.free -= 1;
        Some(port)
    }

    /// Returns the entries of a port number: at most two.
    fn of_number(&self, number: u16) -> &[(PortClaim, ReplicaKey)] {
        let rest = &self.used[self.start_of(number)..];
        let count = rest.iter().take_while(|(used, _)| used.number == number).count();
        &rest[..count]
    }

    fn start_of(&self, number: u16) -> usize {
        self.used.partition_point(|(used, _)| used.number < number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::ServiceId;
    use icefield_spec::{Port, ReplicaIndex};
    use proptest::prelude::*;

    const OWNER: ReplicaKey = ReplicaKey { service: ServiceId(0), index: ReplicaIndex::new(0) };

    proptest! {
        #[test]
        fn agrees_with_a_plain_set(
            steps in proptest::collection::vec((0..3u8, 95..112u16), 0..60),
            foreign in proptest::collection::btree_set(95..112u16, 0..4),
        ) {
            let range = PortRange::new(100, 107).unwrap();
            let mut ports = PortSet::new(range, &foreign);
            let mut model = BTreeSet::new();
            let is_free = |model: &BTreeSet<u16>, port: &u16| !model.contains(port) && !foreign.contains(port);
            for (step, port) in steps {
                match step {
                    0 => {
                        ports.take(PortClaim::both(port), OWNER);
                        model.insert(port);
                    }
                    1 => {
                        ports.release(PortClaim::both(port));
                        model.remove(&port);
                    }
                    _ => {
                        let lowest = (100..=107).find(|port| is_free(&model, port));
                        prop_assert_eq!(ports.take_lowest(OWNER), lowest);
                        model.extend(lowest);
                    }
                }
                prop_assert_eq!(ports.owner(PortClaim::both(port)).is_some(), model.contains(&port));
                prop_assert_eq!(ports.free_excluding(&[]) as usize, (100..=107).filter(|port| is_free(&model, port)).count());
            }
        }
    }

    #[test]
    fn a_number_can_be_used_once_for_each_protocol() {
        let tcp = Port::Tcp(100).claim(100);
        let udp = Port::Udp(100).claim(100);
        let mut ports = PortSet::new(PortRange::new(100, 102).unwrap(), &BTreeSet::new());
        ports.take(tcp, OWNER);
        assert_eq!(
            (ports.owner(udp), ports.owner(PortClaim::both(100)), ports.free_excluding(&[udp])),
            (None, Some(OWNER), 2)
        );
        ports.take(udp, OWNER);
        assert_eq!((ports.take_lowest(OWNER), ports.free_excluding(&[])), (Some(101), 1));
        ports.release(tcp);
        assert_eq!((ports.owner(tcp), ports.take_lowest(OWNER)), (None, Some(102)), "UDP still has 100");
        ports.release(udp);
        assert_eq!(ports.take_lowest(OWNER), Some(100));
    }

    #[test]
    fn the_highest_port_can_be_taken_once() {
        let mut ports = PortSet::new(PortRange::new(65_535, 65_535).unwrap(), &BTreeSet::new());
        assert_eq!(ports.take_lowest(OWNER), Some(65_535));
        assert_eq!(ports.take_lowest(OWNER), None);
    }
}
