/// The cost of a layout. Costs are compared by the unplaced replicas first, then by everything else.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost {
    /// The sum of the importance of all unplaced replicas.
    pub unplaced: i64,
    /// The sum of the costs of loads, balances, evenness, fill and moves, less the gains of preferences and of local traffic.
    pub amount: i64,
}
