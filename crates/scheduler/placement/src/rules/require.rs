use icefield_spec::{CLOCK_LABEL, Condition, IMPLIED_LABELS, Nanos};

use super::spread_max::SpreadMax;
use super::{ExcludedNode, HardRule, NewNodeValue, Remedy, SimilarNode};
use crate::engine::{LabelColumn, LabelId, NodeId, State, World};

/// Hard rule: a label of the node meets a condition.
pub(super) struct Require {
    label: String,
    condition: Condition,
    id: LabelId,
    /// The result of the condition for each domain of the label.
    allowed: Vec<bool>,
    /// The service's `max` for a spread over the same label, if any: a remedy must not put the node into a full domain.
    limit: Option<SpreadMax>,
}

impl Require {
    pub(super) fn new(
        label: &str,
        condition: &Condition,
        id: LabelId,
        column: &LabelColumn,
        limit: Option<SpreadMax>,
    ) -> Self {
        let allowed = column.values().map(|value| condition.admits(Some(value))).collect();
        Self { label: label.to_owned(), condition: condition.clone(), id, allowed, limit }
    }

    /// Returns the values that the condition allows, if it lists any.
    fn values(&self) -> &[String] {
        self.condition.any_of.as_deref().unwrap_or_default()
    }

    /// True if the condition is a list of allowed values and nothing else.
    fn is_plain(&self) -> bool {
        self.condition == Condition { any_of: self.condition.any_of.clone(), ..Condition::default() }
    }

    fn is_implied(&self) -> bool {
        IMPLIED_LABELS.contains(&self.label.as_str())
    }

    /// Returns a label value as a duration, if the label is the clock accuracy grade.
    fn as_clock(&self, value: Option<i64>) -> Option<Nanos> {
        if self.label == CLOCK_LABEL { value.and_then(|nanos| nanos.try_into().ok()).map(Nanos::new) } else { None }
    }

    fn dropped(&self) -> String {
        let label = &self.label;
        match self.limit {
            Some(_) => format!("drop require {label} and the max of spread {label}"),
            None => format!("drop require {label}"),
        }
    }

    /// Returns the remedy for a condition that is more than a list of allowed values.
    fn other_remedy(&self, excluded: &ExcludedNode<'_>) -> String {
        let label = &self.label;
        let node = excluded.node_name();
        let own = excluded.state.world.column(self.id).value(excluded.node);
        let number: Option<i64> = own.and_then(|own| own.parse().ok());
        if self.as_clock(self.condition.at_most).is_some() {
            return match self.as_clock(number) {
                Some(grade) => format!("allow a clock error of {grade}"),
                None => "give a node a working time source (`icefield node list --clocks`)".to_owned(),
            };
        }
        let limited = own.is_some_and(|own| self.required_max(excluded, own).is_some());
        let condition = &self.condition;
        let would_do = |changed: Condition| !limited && changed.admits(own);
        match (number, condition.at_least, condition.at_most) {
            (Some(_), Some(_), _) if would_do(Condition { at_least: number, ..condition.clone() }) => {
                format!("lower the required minimum of {label} to {}", own.unwrap_or_default())
            }
            (Some(_), _, Some(_)) if would_do(Condition { at_most: number, ..condition.clone() }) => {
                format!("raise the allowed maximum of {label} to {}", own.unwrap_or_default())
            }
            _ if condition.admits(None) && own.is_some() && !self.is_implied() && self.limit.is_none() => {
                format!("remove the label {label} from {node}")
            }
            _ => self.dropped(),
        }
    }

    /// Returns the `max` that the label's spread would need for the node to take one more replica if `value` were the
    /// node's value. `None` if the `max` is high enough.
    fn required_max(&self, excluded: &ExcludedNode<'_>, value: &str) -> Option<u32> {
        let domain = excluded.state.world.column(self.id).find(value);
        self.limit.as_ref()?.required_limit(excluded.state, excluded.node, domain)
    }

    /// Describes the condition: `"disk=ssd"`, `"disk=ssd or nvme"`, `"generation of at least 3"`.
    fn describe_condition(&self) -> String {
        let label = &self.label;
        let condition = &self.condition;
        if let Some(most) = self.as_clock(condition.at_most) {
            return format!("a clock within {most}");
        }
        let mut parts = Vec::new();
        match condition.any_of.as_deref() {
            Some([]) => parts.push(format!("{label}=nothing")),
            Some(values) => parts.push(format!("{label}={}", values.join(" or "))),
            None => {}
        }
        if !condition.none_of.is_empty() {
            parts.push(format!("{label} not {}", condition.none_of.join(" or ")));
        }
        match condition.exists {
            Some(true) => parts.push(format!("the label {label}")),
            Some(false) => parts.push(format!("no label {label}")),
            None => {}
        }
        match (condition.at_least, condition.at_most) {
            (Some(least), Some(most)) => parts.push(format!("{label} of {least} to {most}")),
            (Some(least), None) => parts.push(format!("{label} of at least {least}")),
            (None, Some(most)) => parts.push(format!("{label} of at most {most}")),
            (None, None) => {}
        }
        if parts.is_empty() { format!("any {label}") } else { parts.join(" and ") }
    }
}

impl HardRule for Require {
    fn name(&self, _world: &World) -> String {
        format!("require {}", self.describe_condition())
    }

    fn admits(&self, state: &State, node: NodeId) -> bool {
        let column = state.world.column(self.id);
        match column.domain(node) {
            None => self.condition.admits(None),
            Some(domain) => match self.allowed.get(domain.at()) {
                Some(allowed) => *allowed,
                // The value is newer than the rule.
                None => self.condition.admits(Some(column.text(domain))),
            },
        }
    }

    fn label(&self) -> Option<LabelId> {
        Some(self.id)
    }

    fn is_static(&self) -> bool {
        true
    }

    fn eviction_reason(&self, state: &State, node: NodeId) -> String {
        let name = state.world.name(node);
        let requirement = self.describe_condition();
        match self.is_plain() || self.label == CLOCK_LABEL {
            true => format!("{name} no longer has {requirement}"),
            false => format!("{name} no longer meets the condition \"{requirement}\""),
        }
    }

    /// Returns the lowest distance for a node without the label, since a node with another value may have that for a reason.
    fn distance(&self, state: &State, node: NodeId) -> u64 {
        match (state.world.column(self.id).domain(node), self.is_implied()) {
            (None, false) => 0,
            (Some(_), _) => 1,
            (None, true) => 2,
        }
    }

    fn remedy(&self, excluded: &ExcludedNode<'_>) -> Remedy {
        let label = &self.label;
        let node = excluded.node_name();
        if !self.is_plain() {
            return Remedy::new(self.other_remedy(excluded), NewNodeValue::Excessive);
        }
        let raise = |to: Option<u32>| match to {
            Some(max) => format!(" and raise max of spread {label} to {max}"),
            None => String::new(),
        };
        // Values that need no higher `max` come first, since `None` is less than any number.
        let values = self.values().iter();
        let best = values.map(|value| (self.required_max(excluded, value), value)).min_by_key(|(to, _)| *to);
        let own = excluded.state.world.column(self.id).value(excluded.node);
        let text = match (best, own) {
            (Some((None, value)), _) if !self.is_implied() => format!("give {node} the label {label}={value}"),
            (_, Some(own)) => format!("allow {label}={own}{}", raise(self.required_max(excluded, own))),
            (Some((to, value)), None) if !self.is_implied() => {
                format!("give {node} the label {label}={value}{}", raise(to))
            }
            _ => self.dropped(),
        };
        Remedy::new(text, NewNodeValue::Excessive)
    }

    fn similar_node(&self, state: &State, node: NodeId) -> SimilarNode {
        // Another node would have another name.
        if self.admits(state, node) && self.label != "node" { SimilarNode::Admitted } else { SimilarNode::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Condition;
    use insta::assert_snapshot;

    use crate::examples::{solved, spread, three, with};
    use crate::fleet::demand;

    #[test]
    fn labels_that_no_node_or_too_few_have() {
        let mut fleet = three();
        let require = |label: &str, values: &[&str]| {
            with(|demand| {
                demand.rules.require.insert(label.into(), Condition::one_of(values.iter().copied()));
            })
        };
        fleet.add_service("a", [require("disk", &["nvme", "tape"])]);
        fleet.add_service("b", [require("node", &["n9"])]);
        fleet.add_service("c", [require("pool", &["workers"])]);
        assert_snapshot!(solved(&fleet), @"
        a/0 nowhere:
          require disk=nvme or tape excludes 3 (n1 n2 n3): give n3 the label disk=nvme
        b/0 nowhere:
          require node=n9 excludes 3 (n1 n2 n3): allow node=n1
        c/0 nowhere:
          require pool=workers excludes 3 (n1 n2 n3): drop require pool
        ");
    }

    #[test]
    fn a_remedy_puts_no_node_into_a_full_domain() {
        let mut fleet = three();
        let mut web = demand(3);
        web.rules.require.insert("zone".into(), Condition::one_of(["b", "c"]));
        web.rules.spread = vec![spread("zone", Some(1))];
        fleet.add_service("web", [web.clone()]);
        web.rules.require.insert("zone".into(), Condition::one_of(["b"]));
        fleet.add_service("worse", [web]);
        assert_snapshot!(solved(&fleet), @"
        web/0 → n3: new replica
        worse/0 → n3: new replica
        web/1 nowhere:
          require zone=b or c excludes 2 (n1 n2): give n1 the label zone=c
          spread zone max 1 excludes 1 (n3): raise max of spread zone to 2
        web/2 nowhere:
          require zone=b or c excludes 2 (n1 n2): give n1 the label zone=c
          spread zone max 1 excludes 1 (n3): raise max of spread zone to 2
        worse/1 nowhere:
          require zone=b excludes 2 (n1 n2): allow zone=a
          spread zone max 1 excludes 1 (n3): raise max of spread zone to 2
        worse/2 nowhere:
          require zone=b excludes 2 (n1 n2): allow zone=a
          spread zone max 1 excludes 1 (n3): raise max of spread zone to 2
        ");
    }
}
