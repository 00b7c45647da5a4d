use super::State;

impl State<'_> {
    /// Sets the penalty for each unit above the capacity, by resource. It counts in changes that are not strict.
    pub(crate) fn set_penalty(&mut self, penalty: Vec<i64>) {
        self.penalty = penalty;
        for node in 0..self.node_penalty.len() as u32 {
            self.node_penalty[node as usize] = self.penalty_of(node);
        }
    }

    /// Returns the total overcommit across all nodes and resources.
    pub(crate) fn excess(&self) -> i64 {
        self.excess
    }

    /// Returns the penalty for the node's exceeded capacities.
    #[inline]
    pub(super) fn penalty_of(&self, node: u32) -> i64 {
        let free = &self.free[node as usize * self.model.resources..][..self.model.resources];
        free.iter().zip(&self.penalty).map(|(free, penalty)| penalty * (-free).max(0)).sum()
    }

    /// Returns the change in the node's penalty if it also held the amounts `joins` and no longer held `leaves`.
    #[inline]
    pub(super) fn penalty_change(&self, node: u32, joins: &[i64], leaves: &[i64]) -> i64 {
        let free = &self.free[node as usize * self.model.resources..][..self.model.resources];
        let holds = joins.iter().zip(leaves);
        let after = free.iter().zip(&self.penalty).zip(holds);
        let after = after.map(|((free, penalty), (joins, leaves))| penalty * (joins - leaves - free).max(0));
        after.sum::<i64>() - self.node_penalty[node as usize]
    }
}
