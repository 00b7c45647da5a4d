/// Returns a number with its noun in singular or plural: `"1 node"`, `"2 nodes"`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Returns the first few of `items`, and the number of the others: `"a, b, c, d, e and 2 more"`.
pub(crate) fn listed(items: &[impl ToString]) -> String {
    const SHOWN: usize = 5;
    let shown = items.iter().take(SHOWN).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if items.len() > SHOWN { format!("{shown} and {} more", items.len() - SHOWN) } else { shown }
}
