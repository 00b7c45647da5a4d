use crate::Cost;

/// The quality of a layout. Less is better; the fields are compared in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quality {
    /// The number of violations of all rules except capacities.
    pub broken: i64,
    /// The total overcommit across all nodes and resources.
    pub excess: i64,
    /// The value of the objective function.
    pub cost: Cost,
}
