use super::id::NodeId;

/// The nodes that have changed, in the order of each node's last change. A reader that has missed some changes can then
/// look at just those nodes.
///
/// The log never grows beyond a few entries per node.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    /// The changes by ascending sequence number. Only the latest entry per node is live.
    changes: Vec<(u64, NodeId)>,
    /// The sequence number of each node's latest change.
    last: Vec<u64>,
    now: u64,
}

impl ChangeLog {
    /// Returns the latest sequence number.
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Records that `node` has changed.
    pub(super) fn record_change(&mut self, node: NodeId) {
        self.now += 1;
        if self.last.len() <= node.at() {
            self.last.resize(node.at() + 1, 0);
        }
        self.last[node.at()] = self.now;
        self.changes.push((self.now, node));
        if self.changes.len() > 2 * self.last.len() + 1024 {
            let last = &self.last;
            self.changes.retain(|(number, node)| last[node.at()] == *number);
        }
    }

    /// Returns the nodes that have changed after change number `then`, each once.
    pub(super) fn since(&self, then: u64) -> impl Iterator<Item = NodeId> {
        let start = self.changes.partition_point(|(number, _)| *number <= then);
        let counting = self.changes[start..].iter().filter(|(number, node)| self.last[node.at()] == *number);
        counting.map(|(_, node)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_listed_once_and_nothing_is_forgotten() {
        let mut log = ChangeLog::default();
        log.record_change(NodeId::new(7));
        let then = log.now();
        assert_eq!(log.since(then).count(), 0);
        for at in [3, 1, 3] {
            log.record_change(NodeId::new(at));
        }
        for _ in 0..5_000 {
            log.record_change(NodeId::new(2));
        }
        let changed = |then| log.since(then).map(NodeId::at).collect::<Vec<_>>();
        assert_eq!(changed(then), [1, 3, 2]);
        assert_eq!(changed(0), [7, 1, 3, 2]);
        assert!(log.changes.len() < 2_000, "{}", log.changes.len());
    }
}
