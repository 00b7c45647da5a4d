use std::collections::BTreeMap;

use icefield_api::{Driver, Heartbeat};
use icefield_spec::{Name, Revision, ServiceName, Timestamp};

use super::Observations;
use crate::{Command, State};

/// Returns the command that records a node with the facts from its heartbeat; `None` if the record has all of them.
pub fn registration(state: &State, node: &Name, heartbeat: &Heartbeat, now: Timestamp) -> Option<Command> {
    // The record has an empty URL for an agent that servers cannot reach.
    let api = heartbeat.api.as_ref().map(ToString::to_string).unwrap_or_default();
    let known = state.nodes.get(node).is_some_and(|record| {
        !record.removed
            && record.started == heartbeat.started
            && record.address == *heartbeat.address
            && record.api == api
            && record.link == heartbeat.link
            && record.capacity == heartbeat.capacity
            && *record.info == heartbeat.info
            && record.drivers.iter().map(String::as_str).eq(heartbeat.drivers.iter().map(Driver::as_str))
    });
    (!known).then(|| Command::Register {
        at: now,
        node: node.clone(),
        address: heartbeat.address.to_string(),
        link: heartbeat.link.clone(),
        api,
        capacity: heartbeat.capacity,
        drivers: heartbeat.drivers.iter().map(ToString::to_string).collect(),
        info: heartbeat.info.clone().into(),
        started: heartbeat.started,
    })
}

/// Returns true if the agent that was started at `started` is that of a removed node. It must not join again.
pub fn is_removed(state: &State, node: &Name, started: Timestamp) -> bool {
    state.nodes.get(node).is_some_and(|record| record.removed && record.started == started)
}

impl Observations {
    /// Stores an agent's report, and returns the command that registers its node if the node's facts have changed. A node whose facts
    /// change too often registers later, when its agent is asked for them again.
    pub fn take_report(&mut self, state: &State, node: &Name, heartbeat: Heartbeat, now: Timestamp) -> Option<Command> {
        let registration = registration(state, node, &heartbeat, now);
        // Store the heartbeat before registering. Otherwise a returning node would still look overdue, and be declared lost again.
        self.heartbeat(node, heartbeat, now);
        if registration.is_some() && self.may_register(node, now) { registration } else { None }
    }

    /// Returns true if a node may be registered again because its facts have changed, and counts that.
    /// Otherwise its agent is asked for the facts again later.
    pub fn may_register(&mut self, node: &Name, now: Timestamp) -> bool {
        let allowed = self.may_record(node, now);
        match allowed {
            true => self.record(node, now),
            false => self.defer_registration(node.as_str()),
        }
        allowed
    }

    /// Returns the endpoint revisions that a node's agent has; `None` if it has sent no heartbeat.
    pub fn known_endpoints(&self, node: &Name) -> Option<BTreeMap<ServiceName, Option<Revision>>> {
        self.node(node.as_str()).map(|observed| observed.endpoints.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::sample::heartbeat;
    use crate::state::sample::{Sample, name, spec, time};

    #[test]
    fn a_node_registers_once_and_again_with_other_facts() {
        let mut sample = Sample::with(&[], &spec(&["n1"], &[]));
        let mut message = heartbeat(Vec::new());
        sample.done(registration(&sample.state, &name("n1"), &message, time(5)).unwrap());
        assert_eq!(registration(&sample.state, &name("n1"), &message, time(6)), None);
        message.drivers.push("podman".parse().unwrap());
        assert!(registration(&sample.state, &name("n1"), &message, time(7)).is_some());
    }
}
