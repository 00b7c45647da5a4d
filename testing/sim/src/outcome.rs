use std::collections::BTreeMap;
use std::fmt;

/// The result of one seed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// A hash of all events. It is the same in every run of the seed.
    pub trace: String,
    /// The first broken invariant.
    pub failure: Option<Failure>,
    /// Descriptions of the last events, oldest first.
    pub last: Vec<String>,
    /// The length of the run by the simulated clock, in milliseconds.
    pub virtual_ms: u64,
    /// The number of commands that the servers committed.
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

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The invariant's name.
    pub invariant: &'static str,
    /// The observation that contradicts it.
    pub message: String,
    /// The time of the observation, in milliseconds since the start.
    pub at: u64,
}

impl Outcome {
    /// Returns the outcome of a run that has panicked.
    pub(crate) fn panicked(seed: u64) -> Self {
        let message = "panicked; see the output for the location".to_owned();
        let failure = Some(Failure { invariant: "the simulation runs", message, at: 0 });
        Self { seed, failure, ..Self::default() }
    }
}

impl fmt::Display for Outcome {
    /// For a failure, writes the last events and the command that repeats the run.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, trace, .. } = self;
        let Some(Failure { invariant, message, at }) = &self.failure else {
            return write!(f, "seed {seed}: passed (trace {trace})");
        };
        writeln!(f, "seed {seed}: broken after {at} ms: {invariant}: {message}")?;
        for line in &self.last {
            writeln!(f, "  {line}")?;
        }
        write!(f, "trace {trace}; to reproduce: icefield-bench sim --seeds 1 --from {seed}")
    }
}
