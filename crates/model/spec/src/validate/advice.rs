//! "Did you mean" suggestions.

use super::Check;
use crate::nearest;

impl Check<'_> {
    /// Returns the known word that is probably meant, or else a list of the known words. Returns `None` if there are
    /// none. The search is slow with many candidates, so it is skipped for problems that are only counted.
    pub(super) fn suggestion<'w>(
        &self,
        word: &str,
        candidates: impl Iterator<Item = &'w str> + Clone,
    ) -> Option<String> {
        if self.problems.is_full() {
            return None;
        }
        match nearest(word, candidates.clone()) {
            Some(near) => Some(format!("did you mean {near:?}?")),
            None if candidates.clone().next().is_some() => Some(format!("known: {}", list(candidates))),
            None => None,
        }
    }

    /// Returns the same kind of advice for properties of the declared nodes. `what` is their name in the plural.
    pub(super) fn unknown_help<'w>(
        &self,
        word: &str,
        what: &str,
        known: impl Iterator<Item = &'w str> + Clone,
    ) -> Option<String> {
        if self.problems.is_full() {
            return None;
        }
        Some(match nearest(word, known.clone()) {
            Some(near) => format!("did you mean {near:?}?"),
            None if known.clone().next().is_some() => format!("{what} of the declared nodes: {}", list(known)),
            None => format!("the declared nodes have no {what}"),
        })
    }
}

/// Lists the first few words.
fn list<'a>(words: impl Iterator<Item = &'a str>) -> String {
    const MAX_SHOWN: usize = 8;
    const MAX_WORD_LEN: usize = 100;
    let mut words: Vec<&str> = words.collect();
    let more = words.len().saturating_sub(MAX_SHOWN);
    words.truncate(MAX_SHOWN);
    let shown = words.iter().map(|word| &word[..word.floor_char_boundary(MAX_WORD_LEN)]).collect::<Vec<_>>().join(", ");
    if more > 0 { format!("{shown} and {more} more") } else { shown }
}
