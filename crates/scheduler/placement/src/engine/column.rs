use std::collections::HashMap;

use super::id::{DomainId, LabelId, NodeId};
use super::node::Node;

/// The values of one label on all nodes. All nodes with the same value form a domain.
#[derive(Debug, Clone)]
pub(crate) struct LabelColumn {
    pub(crate) label: String,
    domains: Vec<Option<DomainId>>,
    values: Vec<String>,
    /// The number of nodes with each value.
    members: Vec<u32>,
    by_value: HashMap<String, DomainId>,
    /// The number of nodes beyond the first of each value: 0 if no two nodes share a value.
    sharing: usize,
}

impl LabelColumn {
    fn new(label: &str, nodes: &[Node]) -> Self {
        let mut column = Self {
            label: label.to_owned(),
            domains: Vec::with_capacity(nodes.len()),
            values: Vec::new(),
            members: Vec::new(),
            by_value: HashMap::new(),
            sharing: 0,
        };
        for (at, node) in nodes.iter().enumerate() {
            column.set(NodeId::new(at), node);
        }
        column
    }

    /// Updates the value of `node` from its current labels.
    fn set(&mut self, id: NodeId, node: &Node) {
        if self.domains.len() <= id.at() {
            self.domains.resize(id.at() + 1, None);
        }
        let value = node.host.as_ref().and_then(|host| host.labels.get(&self.label));
        let after = value.map(|value| self.intern(value));
        let before = std::mem::replace(&mut self.domains[id.at()], after);
        if let Some(before) = before {
            self.members[before.at()] -= 1;
            self.sharing -= usize::from(self.members[before.at()] > 0);
        }
        if let Some(after) = after {
            self.members[after.at()] += 1;
            self.sharing += usize::from(self.members[after.at()] > 1);
        }
    }

    fn intern(&mut self, value: &str) -> DomainId {
        if let Some(known) = self.by_value.get(value) {
            return *known;
        }
        let id = DomainId::new(self.values.len());
        self.values.push(value.to_owned());
        self.members.push(0);
        self.by_value.insert(value.to_owned(), id);
        id
    }

    /// Returns the domain of `node`, if it has the label.
    pub(crate) fn domain(&self, node: NodeId) -> Option<DomainId> {
        self.domains[node.at()]
    }

    /// Returns the value of `node` as text, if it has the label.
    pub(crate) fn value(&self, node: NodeId) -> Option<&str> {
        self.domain(node).map(|domain| self.values[domain.at()].as_str())
    }

    /// Returns all values, including those that no node has any more.
    pub(crate) fn values(&self) -> impl Iterator<Item = &str> {
        self.values.iter().map(String::as_str)
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the value of `domain`.
    pub(crate) fn text(&self, domain: DomainId) -> &str {
        &self.values[domain.at()]
    }

    /// Returns the domains with at least one node.
    pub(crate) fn non_empty_domains(&self) -> impl Iterator<Item = DomainId> {
        let all = self.members.iter().enumerate().filter(|(_, members)| **members > 0);
        all.map(|(domain, _)| DomainId::new(domain))
    }

    /// Returns the domain of `value`, if any node has or had that value.
    pub(crate) fn find(&self, value: &str) -> Option<DomainId> {
        self.by_value.get(value).copied()
    }

    /// True if no two nodes share a value, as with the label `node`.
    pub(crate) fn is_unique(&self) -> bool {
        self.sharing == 0
    }

    /// Formats the domain of `node` for messages: `"in zone a"`, `"on node n1"`, `"on a node without the label zone"`.
    pub(crate) fn location(&self, node: NodeId) -> String {
        match self.value(node) {
            Some(value) => format!("{} {} {value}", self.preposition(), self.label),
            None => format!("on a node without the label {}", self.label),
        }
    }

    /// Describes two nodes with the same value for display: `"in the same zone"`, `"on the same node"`.
    pub(crate) fn same_domain(&self) -> String {
        format!("{} the same {}", self.preposition(), self.label)
    }

    fn preposition(&self) -> &'static str {
        if self.label == "node" { "on" } else { "in" }
    }
}

/// The columns of all labels that a rule mentions.
#[derive(Debug, Clone, Default)]
pub(crate) struct LabelColumns {
    columns: Vec<LabelColumn>,
    by_label: HashMap<String, LabelId>,
}

impl LabelColumns {
    /// Returns the id of the column of `label`, and creates the column on first use.
    pub(crate) fn intern(&mut self, label: &str, nodes: &[Node]) -> LabelId {
        if let Some(known) = self.by_label.get(label) {
            return *known;
        }
        let id = LabelId::new(self.columns.len());
        self.columns.push(LabelColumn::new(label, nodes));
        self.by_label.insert(label.to_owned(), id);
        id
    }

    pub(crate) fn find(&self, label: &str) -> Option<LabelId> {
        self.by_label.get(label).copied()
    }

    pub(crate) fn get(&self, label: LabelId) -> &LabelColumn {
        &self.columns[label.at()]
    }

    /// Updates the values of `node` in all columns from its current labels.
    pub(crate) fn set(&mut self, id: NodeId, node: &Node) {
        self.columns.iter_mut().for_each(|column| column.set(id, node));
    }
}
