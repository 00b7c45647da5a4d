use crate::Cost;

/// The quality of a layout. Less is better; the fields are compared in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quality {
    /// The number of violations of all rules except capacities.
    pub broken: i64,
    /// The sum of all amounts above the capacities.
    pub excess: i64,
    /// The cost.
    pub cost: Cost,
}
