//! The accuracy grades of node clocks, an input to placement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_spec::{Name, Nanos, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventBatch, EventDetails, NodeEvent};
use crate::state::{Effect, State};

/// The accuracy of a clock. Better grades sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClockGrade {
    /// The error is within this bound.
    Within(Nanos),
    /// The error is unbounded.
    Unbounded,
}

impl State {
    /// Returns true if the spec declares a time source for a node.
    pub(crate) fn has_time_source(&self, node: &Name) -> bool {
        self.spec
            .as_ref()
            .is_some_and(|spec| spec.fleet_node(node.as_str()).is_some_and(|node| spec.time_source_of(&node).is_some()))
    }

    /// Returns the largest error of a node's clock, if the node has a time source and its clock a bound.
    pub(crate) fn clock_error(&self, node: &Name) -> Option<Nanos> {
        match self.nodes.get(node)?.clock? {
            ClockGrade::Within(error) => self.has_time_source(node).then_some(error),
            ClockGrade::Unbounded => None,
        }
    }

    /// Records the grades of clocks; `None` for nodes that no longer have a time source.
    pub(in crate::state) fn grade_clocks(
        &mut self,
        at: Timestamp,
        changes: BTreeMap<Name, Option<ClockGrade>>,
    ) -> Effect {
        let required: BTreeSet<Nanos> = self.spec.iter().flat_map(|spec| spec.required_clocks()).collect();
        let refused = |grade: ClockGrade| required.iter().filter(|most| ClockGrade::Within(**most) < grade).count();
        let mut events = EventBatch::new(at);
        let mut effect = Effect::Nothing;
        for (node, grade) in changes {
            let Some(record) = self.nodes.get_mut(&node).filter(|record| record.clock != grade) else { continue };
            let [old, new] = [std::mem::replace(&mut record.clock, grade), grade]
                .map(|grade| grade.unwrap_or(ClockGrade::Unbounded));
            // Other changes concern no replica, and must not make the plans of users outdated.
            let matters = refused(old) != refused(new);
            effect = if matters || effect == Effect::Basis { Effect::Basis } else { Effect::Noted };
            if grade.is_some() && (matters || old != new && old.max(new) == ClockGrade::Unbounded) {
                events.add(EventDetails::Node { node, event: NodeEvent::ClockGraded { grade: new } });
            }
        }
        self.log_all(events);
        effect
    }

    /// Sets the clock error bound on all events after sequence number `last`.
    pub(in crate::state) fn set_event_clock_error(&mut self, last: u64, error: Option<Nanos>) {
        if error.is_some() && self.last_event > last {
            for events in [Arc::make_mut(&mut self.events), &mut self.routine] {
                events.iter_mut().rev().take_while(|event| event.number > last).for_each(|event| event.error = error);
            }
        }
    }
}
