//! Numbers, sizes and times in messages.

use icefield_spec::Timestamp;
use jiff::tz::TimeZone;

/// Formats a count with a pluralized noun: `"1 node"`, `"2 nodes"`.
pub fn count(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Returns a size in bytes with a unit and one decimal place: `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", bytes as f64 / *unit as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats a time for this machine's time zone.
pub fn time(time: Timestamp, format: &str) -> String {
    let stamp = i64::try_from(time.millis()).ok().and_then(|millis| jiff::Timestamp::from_millisecond(millis).ok());
    let stamp = stamp.unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    stamp.to_zoned_datetime(TimeZone::system()).strftime(format).to_string()
}

/// Returns the first lines, and the number of those omitted.
pub fn shortened(mut lines: Vec<String>) -> Vec<String> {
    const MAX_SHOWN: usize = 12;
    if lines.len() > MAX_SHOWN {
        let more = lines.len() - MAX_SHOWN;
        lines.truncate(MAX_SHOWN);
        lines.push(format!("… and {more} more services"));
    }
    lines
}
