use crate::State;

/// The fraction of the search after which overcommit is disabled.
const END_FRACTION: f64 = 0.92;

/// The initial penalty for overcommitting by one average resource request, as a multiple of the initial temperature.
const INITIAL_PENALTY_FACTOR: f64 = 0.75;

/// The number of penalty updates per search.
const PENALTY_UPDATES_PER_SEARCH: f64 = 400.0;

/// The growth factor of the penalty while it is too low.
const PRICE_GROWTH: f64 = 1.03;

/// The adaptive penalty for overcommitting nodes. Overcommit is allowed during part of the search, because small replicas would otherwise
/// block large ones from moving.
///
/// The penalty starts low and grows while no feasible layout is found, so the search converges on the feasibility boundary.
#[derive(Debug)]
pub(super) struct OvercommitPenalty {
    /// The penalty for overcommitting by one average resource request; `None` while overcommit is disabled.
    price: Option<f64>,
    /// The fraction of the search at which the price is checked next.
    next_check: f64,
    /// True if, since the last check, any layout exceeded capacities by no more than the best one does.
    was_acceptable: bool,
}

impl OvercommitPenalty {
    pub(super) fn new() -> Self {
        Self { price: None, next_check: 0.0, was_acceptable: false }
    }

    /// True if overcommit is enabled.
    #[inline]
    pub(super) fn is_set(&self) -> bool {
        self.price.is_some()
    }

    /// Enables overcommit.
    pub(super) fn begin(&mut self, state: &mut State<'_>, temperature: f64) {
        let price = temperature * INITIAL_PENALTY_FACTOR;
        self.price = Some(price);
        state.set_penalty(penalty(state, price));
    }

    /// Records after a change whether the layout exceeds capacities by no more than the best one does.
    #[inline]
    pub(super) fn record(&mut self, is_acceptable: bool) {
        self.was_acceptable |= is_acceptable;
    }

    /// Updates the penalty, given the `spent` fraction of the budget. Returns true when the overcommit phase ends.
    pub(super) fn update(&mut self, spent: f64, state: &mut State<'_>) -> bool {
        let Some(price) = self.price else { return false };
        if spent >= END_FRACTION {
            self.price = None;
            return true;
        }
        if spent >= self.next_check {
            self.next_check = spent + 1.0 / PENALTY_UPDATES_PER_SEARCH;
            if !self.was_acceptable {
                self.price = Some(price * PRICE_GROWTH);
                state.set_penalty(penalty(state, price * PRICE_GROWTH));
            }
            self.was_acceptable = false;
        }
        false
    }
}

/// Returns the penalty for each unit above the capacity, by resource.
fn penalty(state: &State<'_>, price: f64) -> Vec<i64> {
    let model = state.model();
    let mut needs = vec![0.0; model.resources];
    let replicas = state.replica_nodes().len();
    for replica in 0..replicas as u32 {
        needs.iter_mut().zip(model.need(model.kind(replica))).for_each(|(sum, need)| *sum += *need as f64);
    }
    // In the worst case, all replicas use one node and it also holds resources for all of them. Even then the penalty
    // must stay below the limit for costs.
    let max = (1_u64 << 58) as f64 / needs.len() as f64;
    let penalty = needs.iter().map(|sum| (price * replicas as f64 / sum.max(1.0)).ceil().min(max / sum.max(1.0)));
    penalty.map(|penalty| penalty as i64).collect()
}
