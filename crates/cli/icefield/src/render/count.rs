/// Returns a number with its noun: `"1 node"`, `"2 nodes"`.
pub fn count(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}
