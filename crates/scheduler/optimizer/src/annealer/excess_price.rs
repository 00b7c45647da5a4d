use crate::State;

/// The fraction of the search after which capacities may no longer be exceeded.
const END_FRACTION: f64 = 0.92;

/// The initial price for exceeding a capacity by the average need of a replica, as a multiple of the initial temperature.
const PRICE: f64 = 0.75;

/// The number of times in the whole search that the price is checked.
const CHECKS: f64 = 400.0;

/// The factor by which the price rises if it is too low.
const PRICE_GROWTH: f64 = 1.03;

/// The price for exceeding capacities, which is allowed for a part of the search. Without that, large replicas could not
/// move around among small ones.
///
/// The price starts low and rises as long as the search meets no valid layout. So it ends up where layouts are just valid.
#[derive(Debug)]
pub(super) struct ExcessPrice {
    /// The price for exceeding a capacity by an average need; `None` while no capacity may be exceeded.
    price: Option<f64>,
    /// The fraction of the search at which the price is checked next.
    next_check: f64,
    /// True if, since the last check, any layout exceeded capacities by no more than the best one does.
    was_acceptable: bool,
}

impl ExcessPrice {
    pub(super) fn new() -> Self {
        Self { price: None, next_check: 0.0, was_acceptable: false }
    }

    /// True if capacities may be exceeded.
    #[inline]
    pub(super) fn is_set(&self) -> bool {
        self.price.is_some()
    }

    /// Allows capacities to be exceeded from now on.
    pub(super) fn begin(&mut self, state: &mut State<'_>, temperature: f64) {
        let price = temperature * PRICE;
        self.price = Some(price);
        state.set_penalty(penalty(state, price));
    }

    /// Records after a change whether the layout exceeds capacities by no more than the best one does.
    #[inline]
    pub(super) fn record(&mut self, is_acceptable: bool) {
        self.was_acceptable |= is_acceptable;
    }

    /// Updates the price. `spent` is the spent fraction of the search. Returns true if capacities may no longer be exceeded.
    pub(super) fn update(&mut self, spent: f64, state: &mut State<'_>) -> bool {
        let Some(price) = self.price else { return false };
        if spent >= END_FRACTION {
            self.price = None;
            return true;
        }
        if spent >= self.next_check {
            self.next_check = spent + 1.0 / CHECKS;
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
    let replicas = state.places().len();
    for replica in 0..replicas as u32 {
        needs.iter_mut().zip(model.need(model.kind(replica))).for_each(|(sum, need)| *sum += *need as f64);
    }
    // In the worst case, all replicas use one node and it also holds resources for all of them. Even then the penalty
    // must stay below the limit for costs.
    let max = (1_u64 << 58) as f64 / needs.len() as f64;
    let penalty = needs.iter().map(|sum| (price * replicas as f64 / sum.max(1.0)).ceil().min(max / sum.max(1.0)));
    penalty.map(|penalty| penalty as i64).collect()
}
