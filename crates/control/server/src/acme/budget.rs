//! A token bucket for each team's orders. All teams share one account, which Let's Encrypt allows 300 orders in three hours.

use std::collections::BTreeMap;

use icefield_spec::{Millis, Timestamp};

const BURST: u64 = 100;
const REFILL_INTERVAL: Millis = Millis::new(120_000);

/// The time at which each team's bucket is full again.
#[derive(Default)]
pub(super) struct OrderBudgets(BTreeMap<String, Timestamp>);

impl OrderBudgets {
    /// Takes a token. Returns false if there is none.
    pub(super) fn spend(&mut self, team: &str, now: Timestamp) -> bool {
        self.0.retain(|_, full| *full > now);
        let full = self.0.entry(team.into()).or_insert(now);
        if *full - now > REFILL_INTERVAL * (BURST - 1) {
            return false;
        }
        *full += REFILL_INTERVAL;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_team_exhausts_only_its_own_budget() {
        let mut budgets = OrderBudgets::default();
        let mut granted = |team: &str, now| {
            let mut count = 0;
            for _ in 0..500 {
                if budgets.spend(team, now) {
                    count += 1;
                }
            }
            count
        };
        assert_eq!(granted("shop", Timestamp::EPOCH), 100);
        assert_eq!(granted("blog", Timestamp::EPOCH), 100);
        assert_eq!(granted("shop", Timestamp::EPOCH + REFILL_INTERVAL * 3), 3);
    }
}
