//! Compose's scalars: booleans, sizes and durations.

/// Parses a boolean, including the spellings of YAML 1.1.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// Splits the number at the start of a string from the rest.
fn leading_number(text: &str) -> Option<(f64, &str)> {
    let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    Some((number.parse().ok()?, rest))
}

/// Parses a size like `1.5g` of at most 16 TiB, and rounds it up to MiB.
pub(super) fn mebibytes(text: &str) -> Option<u64> {
    let (number, unit) = leading_number(text)?;
    let unit = unit.trim().to_ascii_lowercase();
    let power = ["", "k", "m", "g", "t"].iter().position(|prefix| *prefix == unit.trim_end_matches(['i', 'b']))?;
    let size = (number * 1024_f64.powi(power as i32 - 2)).ceil() as u64;
    (size <= 1 << 24).then_some(size)
}

/// Parses a duration like `1m30s`, of at most a day.
pub(super) fn milliseconds(mut text: &str) -> Option<u64> {
    if text == "0" {
        return Some(0);
    }
    let units = [("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 3.6e6), ("d", 8.64e7)];
    let mut total = 0.0;
    while !text.is_empty() {
        let (number, rest) = leading_number(text)?;
        let (rest, factor) = units.iter().find_map(|(unit, factor)| Some((rest.strip_prefix(unit)?, factor)))?;
        total += number * factor;
        text = rest;
    }
    (total <= 8.64e7).then_some(total as u64)
}

/// Writes a duration as a Starlark string.
pub(super) fn duration(milliseconds: u64) -> String {
    match milliseconds {
        time if time > 0 && time % 60_000 == 0 => format!("\"{}m\"", time / 60_000),
        time if time % 1_000 == 0 => format!("\"{}s\"", time / 1_000),
        time => format!("\"{time}ms\""),
    }
}

/// Writes a size as a Starlark string.
pub(super) fn size(mebibytes: u64) -> String {
    format!("\"{mebibytes}MiB\"")
}
