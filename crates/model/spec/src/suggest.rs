/// The maximum number of candidates that are compared. Each comparison takes a few microseconds.
const MAX_CANDIDATES: usize = 10_000;

/// Returns the candidate with the smallest edit distance to `word`, or `None` if none is near enough to be a likely typo.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Long input is unlikely to be a typo, and computing the distance takes quadratic time.
    if word.len() > 64 {
        return None;
    }
    let limit = (word.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .take(MAX_CANDIDATES)
        .filter(|candidate| candidate.len() <= word.len() + limit * size_of::<char>())
        .map(|candidate| (strsim::osa_distance(word, candidate), candidate))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map(|(_, candidate)| candidate)
}

/// Returns the unit that `given` probably stands for: `MiB` for `M`, `s` for `seconds`.
pub(crate) fn likely_unit<'a>(given: &str, known: &[&'a str]) -> Option<&'a str> {
    let given = given.to_ascii_lowercase();
    let find = |is: &dyn Fn(&str) -> bool| known.iter().find(|unit| is(&unit.to_ascii_lowercase())).copied();
    let other_case = find(&|unit| unit == given);
    let shortened = || find(&|unit| unit.starts_with(&given));
    // Do not suggest `m` for "milliseconds".
    let spelt_out = || find(&|unit| unit.len() == 1 && given.starts_with(unit) && !given.starts_with("mil"));
    other_case.or_else(shortened).or_else(spelt_out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_typos() {
        let words = ["replicas", "require", "prefer", "ports"];
        assert_eq!(nearest("replica", words), Some("replicas"));
        assert_eq!(nearest("repilcas", words), Some("replicas"));
        assert_eq!(nearest("prots", words), Some("ports"));
        assert_eq!(nearest("zebra", words), None);
        assert_eq!(nearest("", words), None);
    }
}
