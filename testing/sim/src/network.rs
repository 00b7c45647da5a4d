use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

use crate::rng::Rng;

/// A host on the simulated network. The servers come first, then the agents, then the clients.
pub(crate) type Site = usize;

/// The network between all sites.
#[derive(Debug)]
pub(crate) struct Network(Mutex<State>);

#[derive(Debug)]
struct State {
    rng: Rng,
    /// The shortest time of a message from one site to another, in milliseconds.
    distance: Vec<Vec<u64>>,
    cut: BTreeSet<(Site, Site)>,
    /// The time until which each site is paused.
    stalled: Vec<Instant>,
    conditions: NetworkConditions,
    messages: u64,
    lost: u64,
    duplicated: u64,
}

/// The reliability of the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NetworkConditions {
    /// The number of lost messages in a thousand.
    pub(crate) loss: u64,
    /// The number of duplicated messages in a thousand.
    pub(crate) duplicates: u64,
    /// The number of delayed messages in a thousand.
    pub(crate) late: u64,
    /// The longest delay, in milliseconds.
    pub(crate) delay: u64,
}

impl NetworkConditions {
    /// A good network: no message is lost, and few are delayed.
    pub(crate) const NORMAL: Self = Self { loss: 0, duplicates: 0, late: 20, delay: 12 };
}

impl Network {
    /// Creates a network with this many sites.
    pub(crate) fn new(mut rng: Rng, sites: usize) -> Self {
        let mut row = || (0..sites).map(|_| rng.within(1..4)).collect();
        let distance = (0..sites).map(|_| row()).collect();
        let stalled = vec![Instant::now(); sites];
        let conditions = NetworkConditions::NORMAL;
        let cut = BTreeSet::new();
        Self(Mutex::new(State { rng, distance, cut, stalled, conditions, messages: 0, lost: 0, duplicated: 0 }))
    }

    /// Carries a message from one site to another. Returns true if it arrives.
    pub(crate) async fn carry(&self, from: Site, to: Site) -> bool {
        let Some(delay) = self.lock().depart(from, to) else { return false };
        sleep(delay).await;
        loop {
            let until = {
                let state = self.lock();
                state.stalled[from].max(state.stalled[to])
            };
            if until <= Instant::now() {
                break;
            }
            sleep_until(until).await;
        }
        let mut state = self.lock();
        let arrives = !state.cut.contains(&(from, to));
        state.lost += u64::from(!arrives);
        arrives
    }

    /// True if the next message arrives twice.
    pub(crate) fn duplicates(&self) -> bool {
        let state = &mut *self.lock();
        let twice = state.rng.chance(state.conditions.duplicates);
        state.duplicated += u64::from(twice);
        twice
    }

    /// Drops all messages from one site to another.
    pub(crate) fn cut(&self, from: Site, to: Site) {
        self.lock().cut.insert((from, to));
    }

    /// Lets messages from one site to another through again.
    pub(crate) fn heal(&self, from: Site, to: Site) {
        self.lock().cut.remove(&(from, to));
    }

    /// Pauses a site: all messages from and to it have to wait.
    pub(crate) fn stall(&self, site: Site, time: Duration) {
        self.lock().stalled[site] = Instant::now() + time;
    }

    /// Changes the reliability of the network.
    pub(crate) fn set_conditions(&self, conditions: NetworkConditions) {
        self.lock().conditions = conditions;
    }

    /// Returns the numbers of sent, lost and duplicated messages.
    pub(crate) fn counts(&self) -> [u64; 3] {
        let state = self.lock();
        [state.messages, state.lost, state.duplicated]
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    /// Returns the time that a message takes, or `None` if it is lost. The time is random, so that messages can
    /// overtake each other.
    fn depart(&mut self, from: Site, to: Site) -> Option<Duration> {
        self.messages += 1;
        let NetworkConditions { loss, late, delay, .. } = self.conditions;
        if self.cut.contains(&(from, to)) || self.rng.chance(loss) {
            self.lost += 1;
            return None;
        }
        let more = if self.rng.chance(late) { self.rng.within(1..delay + 1) } else { 0 };
        Some(Duration::from_millis(self.distance[from][to] + more))
    }
}
