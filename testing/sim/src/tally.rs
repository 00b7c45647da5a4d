use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use parking_lot::Mutex;

use crate::outcome::Outcome;
use crate::run::{Setup, run};

/// The results of many seeds together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of seeds.
    pub seeds: u64,
    /// The outcomes with a broken invariant, sorted by seed.
    pub failures: Vec<Outcome>,
    /// The sum of all runs' lengths by the simulated clock, in milliseconds.
    pub virtual_ms: u64,
    /// The number of commands that servers committed.
    pub commits: u64,
    /// The number of messages that were sent.
    pub messages: u64,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
    /// The number of linearizable reads by clients.
    pub reads: u64,
    /// The number of faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
}

impl Tally {
    /// Runs all `seeds` on this many threads. After a failure, the remaining seeds still run.
    pub fn of(seeds: Range<u64>, setup: Setup, threads: usize) -> Self {
        let next = AtomicU64::new(seeds.start);
        let tally = Mutex::new(Self::default());
        let work = || {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= seeds.end {
                    return;
                }
                let outcome = run(seed, setup);
                tally.lock().add(outcome);
            }
        };
        thread::scope(|scope| (0..threads.max(1)).for_each(|_| drop(scope.spawn(work))));
        let mut tally = tally.into_inner();
        tally.failures.sort_by_key(|outcome| outcome.seed);
        tally
    }

    /// Adds the results of other seeds.
    pub fn merge(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.failures.extend(other.failures);
        self.virtual_ms += other.virtual_ms;
        self.commits += other.commits;
        self.messages += other.messages;
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        for (kind, count) in other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
    }

    fn add(&mut self, outcome: Outcome) {
        self.merge(Self {
            seeds: 1,
            virtual_ms: outcome.virtual_ms,
            commits: outcome.commits,
            messages: outcome.messages,
            acknowledged: outcome.acknowledged,
            reads: outcome.reads,
            faults: outcome.faults.clone(),
            failures: outcome.failure.is_some().then_some(outcome).into_iter().collect(),
        });
    }
}
