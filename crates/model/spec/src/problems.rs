use std::ops::Deref;

use crate::Problem;

/// The problems of a spec in the order of its declarations: the first [`Problems::MAX_LISTED`], and the number of further ones.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Problems {
    listed: Vec<Problem>,
    unlisted: usize,
    /// The latest problem that is only counted. [`Self::add`] needs a place for it, because it returns a reference.
    latest: Option<Box<Problem>>,
}

impl Problems {
    /// The maximum number of problems that are listed.
    pub const MAX_LISTED: usize = 100;

    /// Adds a problem, or only counts it if the list is full. Returns the problem, so that the caller can add details.
    pub fn add(&mut self, problem: Problem) -> &mut Problem {
        if self.is_full() {
            self.unlisted += 1;
            return self.latest.insert(Box::new(problem));
        }
        let at = self.listed.len();
        self.listed.push(problem);
        &mut self.listed[at]
    }

    /// Adds all problems of `other`.
    pub fn append(&mut self, other: Self) {
        self.unlisted += other.unlisted;
        for problem in other.listed {
            self.add(problem);
        }
    }

    /// True once further problems are only counted. Collecting details for them is a waste of time.
    pub fn is_full(&self) -> bool {
        self.listed.len() >= Self::MAX_LISTED
    }

    /// Returns the number of all problems, listed or not.
    pub fn count(&self) -> usize {
        self.listed.len() + self.unlisted
    }

    /// Returns the number of problems that are not listed.
    pub const fn unlisted(&self) -> usize {
        self.unlisted
    }

    /// Returns a line for each listed problem, and a last line with the number of further ones.
    pub fn lines(&self) -> Vec<String> {
        let more = (self.unlisted > 0).then(|| format!("and {} more problems", self.unlisted));
        self.listed.iter().map(ToString::to_string).chain(more).collect()
    }
}

impl Deref for Problems {
    type Target = [Problem];

    fn deref(&self) -> &[Problem] {
        &self.listed
    }
}

impl From<Problem> for Problems {
    fn from(problem: Problem) -> Self {
        Self { listed: vec![problem], ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_a_hundred_problems_are_only_counted() {
        let mut problems = Problems::default();
        for number in 0..250 {
            problems.add(Problem::new("a", format!("{number}"))).help = Some("b".into());
        }
        assert_eq!((problems.len(), problems.unlisted(), problems.count()), (100, 150, 250));
        assert_eq!(problems.lines()[99..], ["a: 99 (b)", "and 150 more problems"]);
    }
}
