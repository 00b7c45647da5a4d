//! The nodes that show signs of failing.

use std::collections::BTreeMap;

use icefield_api::{Risk, RiskLevel};
use icefield_spec::{Name, RiskPolicy, Timestamp};

use crate::state::event::{EventBatch, EventDetails, NodeEvent};
use crate::state::{Effect, State};

impl State {
    /// Returns the policy for at-risk nodes; `None` if risk detection is disabled.
    pub fn risk_policy(&self) -> Option<RiskPolicy> {
        self.spec.as_ref()?.policy.risks
    }

    /// Returns the level of a node's risk, if it has one and is to be avoided for it.
    pub(crate) fn avoided_risk_level(&self, node: &Name) -> Option<RiskLevel> {
        if self.risk_policy() == Some(RiskPolicy::Avoid) { self.risks.get(node).map(|risk| risk.level) } else { None }
    }

    /// Records the failure risks of nodes; `None` clears one.
    pub(in crate::state) fn set_risks(&mut self, at: Timestamp, changes: BTreeMap<Name, Option<Risk>>) -> Effect {
        let mut events = EventBatch::new(at);
        let mut effect = Effect::Nothing;
        for (node, risk) in changes {
            let before = match risk {
                Some(risk) if self.nodes.contains_key(&node) => self.risks.insert(node.clone(), risk),
                _ => self.risks.remove(&node),
            };
            if before.as_ref() != self.risks.get(&node) {
                events.add(EventDetails::Node { node, event: NodeEvent::AtRisk { risk } });
                effect = if self.risk_policy() == Some(RiskPolicy::Avoid) { Effect::Basis } else { Effect::Noted };
            }
        }
        self.log_all(events);
        effect
    }
}
