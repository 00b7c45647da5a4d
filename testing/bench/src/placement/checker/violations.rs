/// Violations: their number, and descriptions of the first few.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Violations {
    pub(crate) count: u64,
    pub(crate) first: Vec<String>,
}

impl Violations {
    const SHOWN: usize = 5;

    /// Counts a violation. `words` is called only if its description is kept.
    pub(super) fn report(&mut self, words: impl FnOnce() -> String) {
        self.count += 1;
        if self.first.len() < Self::SHOWN {
            self.first.push(words());
        }
    }

    /// Adds the violations of `other`.
    pub(crate) fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first.extend(other.first);
        self.first.truncate(Self::SHOWN);
    }
}
