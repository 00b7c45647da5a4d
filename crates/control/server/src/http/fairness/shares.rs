use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::requester::Requester;

/// A budget of slots or bytes that requesters share fairly.
///
/// Each requester may hold a fixed fraction of what is still free. So a single one can use much of an idle server, while a greedy one
/// leaves most of the rest to the next. These are the dynamic thresholds of Choudhury and Hahne ("Dynamic queue length thresholds for
/// shared-memory packet switches", 1998). Unauthenticated clients get less, and at most half in total.
#[derive(Debug)]
pub(crate) struct Shares {
    total: usize,
    /// Each requester may hold 1/`divisor` of the free capacity.
    divisor: usize,
    /// The guaranteed minimum per requester, if capacity is available.
    minimum: usize,
    held: Arc<Mutex<Usage>>,
}

#[derive(Debug, Default)]
struct Usage {
    all: usize,
    unauthenticated: usize,
    /// The amounts by requester, without those who hold nothing.
    by: HashMap<Arc<Requester>, usize>,
}

/// One requester's allocation, released on drop.
#[derive(Debug)]
pub(crate) struct Share {
    held: Arc<Mutex<Usage>>,
    requester: Arc<Requester>,
    amount: usize,
}

/// The reason why a requester gets no share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShareError {
    /// The budget is exhausted.
    Full,
    /// The requester itself already holds this much, and may not have more.
    OwnLimit(usize),
}

impl Shares {
    /// Creates shares of which each requester may hold one of `divisor` parts of what is free, or `minimum` if that is
    /// more.
    pub(crate) fn new(total: usize, divisor: usize, minimum: usize) -> Self {
        Self { total, divisor, minimum, held: Arc::default() }
    }

    /// Returns the total amount to share.
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    /// Checks that a requester would get `amount` now.
    pub(crate) fn check(&self, requester: &Requester, amount: usize) -> Result<(), ShareError> {
        self.allows(&lock(&self.held), requester, amount)
    }

    /// Allocates `amount` to a requester, or fails if that exceeds its fair share.
    pub(crate) fn take(&self, requester: &Arc<Requester>, amount: usize) -> Result<Share, ShareError> {
        let mut held = lock(&self.held);
        self.allows(&held, requester, amount)?;
        Ok(self.give(&mut held, requester, amount))
    }

    /// Charges a requester for an amount that already exists, even if it is more than its part. It gets less the next
    /// time.
    pub(crate) fn charge(&self, requester: &Arc<Requester>, amount: usize) -> Share {
        self.give(&mut lock(&self.held), requester, amount)
    }

    fn allows(&self, held: &Usage, requester: &Requester, amount: usize) -> Result<(), ShareError> {
        let free = self.total.saturating_sub(held.all);
        if amount > free {
            return Err(ShareError::Full);
        }
        let divisor = match requester {
            Requester::Trusted => return Ok(()),
            Requester::Unauthenticated(_) if held.unauthenticated + amount > free => return Err(ShareError::Full),
            Requester::Unauthenticated(_) => self.divisor * 4,
            Requester::Node(_) | Requester::User(_) => self.divisor,
        };
        let own = held.by.get(requester).copied().unwrap_or(0);
        if own + amount > self.minimum.max(free / divisor) { Err(ShareError::OwnLimit(own)) } else { Ok(()) }
    }

    fn give(&self, held: &mut Usage, requester: &Arc<Requester>, amount: usize) -> Share {
        held.add(requester, amount);
        Share { held: Arc::clone(&self.held), requester: Arc::clone(requester), amount }
    }
}

impl Usage {
    fn add(&mut self, requester: &Arc<Requester>, amount: usize) {
        self.all += amount;
        match **requester {
            Requester::Trusted => return,
            Requester::Unauthenticated(_) => self.unauthenticated += amount,
            Requester::Node(_) | Requester::User(_) => {}
        }
        *self.by.entry(Arc::clone(requester)).or_default() += amount;
    }
}

impl Share {
    /// Adds another share of the same requester.
    pub(crate) fn merge(&mut self, mut other: Self) {
        self.amount += std::mem::take(&mut other.amount);
    }

    /// Returns the amount of the share.
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.amount == 0 {
            return;
        }
        let mut held = lock(&self.held);
        held.all -= self.amount;
        if matches!(*self.requester, Requester::Unauthenticated(_)) {
            held.unauthenticated -= self.amount;
        }
        if let Some(own) = held.by.get_mut(&self.requester) {
            *own -= self.amount;
            if *own == 0 {
                held.by.remove(&self.requester);
            }
        }
    }
}

fn lock(held: &Mutex<Usage>) -> MutexGuard<'_, Usage> {
    held.lock()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn user(number: u8) -> Arc<Requester> {
        Arc::new(Requester::User(icefield_spec::Name::new(&format!("u{number}")).unwrap()))
    }

    /// Takes slots until this requester gets no more.
    fn take_all(shares: &Shares, requester: &Arc<Requester>) -> Vec<Share> {
        std::iter::from_fn(|| shares.take(requester, 1).ok()).collect()
    }

    #[test]
    fn whoever_takes_all_it_can_leaves_most_to_the_next() {
        let shares = Shares::new(256, 4, 2);
        let vera = take_all(&shares, &user(0));
        assert_eq!(vera.len(), 51);
        assert_eq!(shares.check(&user(0), 1), Err(ShareError::OwnLimit(51)));
        let others: Vec<Share> = (1..10).flat_map(|number| take_all(&shares, &user(number))).collect();
        assert!(take_all(&shares, &user(10)).len() > 4, "ten have taken what they could");
        drop((vera, others));
        assert_eq!(lock(&shares.held).by.len(), 0, "who holds nothing is forgotten");
    }

    #[test]
    fn unauthenticated_clients_share_a_limit_and_servers_have_only_the_total() {
        let shares = Shares::new(64, 4, 2);
        let unauthenticated = (1..=40).map(|last| Arc::new(Requester::Unauthenticated([10, 0, 0, last].into())));
        let held: Vec<Share> = unauthenticated.flat_map(|one| take_all(&shares, &one)).collect();
        assert_eq!(held.len(), 32);
        assert_eq!(take_all(&shares, &Arc::new(Requester::Trusted)).len(), 32);
    }

    #[test]
    fn who_is_charged_for_more_than_its_part_gets_no_more() {
        let shares = Shares::new(100, 4, 10);
        let response = shares.charge(&user(0), 500);
        assert_eq!(shares.check(&user(0), 0), Err(ShareError::OwnLimit(500)));
        assert_eq!(shares.check(&user(1), 0), Ok(()), "the others are not charged");
        drop(response);
        assert_eq!(shares.check(&user(0), 25), Ok(()));
    }

    proptest! {
        /// Nobody gets more than its part, there is never more taken than there is, and all is given back.
        #[test]
        fn shares_add_up(turns in prop::collection::vec((0_u8..20, any::<bool>()), 0..400)) {
            let shares = Shares::new(64, 4, 2);
            let mut held: Vec<(u8, Share)> = Vec::new();
            for (number, takes) in turns {
                if takes {
                    held.extend(shares.take(&user(number), 1).ok().map(|share| (number, share)));
                } else {
                    held.retain(|(one, _)| *one != number);
                }
                let own = held.iter().filter(|(one, _)| *one == number).count();
                prop_assert!(own <= 13 && held.len() <= 64);
                prop_assert_eq!(lock(&shares.held).all, held.len());
            }
            drop(held);
            prop_assert_eq!(lock(&shares.held).all, 0);
        }
    }
}
