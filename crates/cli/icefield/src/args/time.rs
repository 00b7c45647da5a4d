use std::str::FromStr;

use icefield_spec::{Millis, Timestamp};
use jiff::civil::{DateTime, Time};
use jiff::{ToSpan as _, ZonedDateTime};

/// A point in time as users write it: a duration ago, a time of day, a date, or a date with a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeArgument(pub(crate) Timestamp);

impl FromStr for TimeArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_time(text, &ZonedDateTime::now())
    }
}

/// Parses a duration ago, a time of day, a date, or a date with a time.
fn parse_time(text: &str, now: &ZonedDateTime) -> Result<TimeArgument, String> {
    let unknown =
        || format!("invalid time {text:?}: expected a value like 2h, 18:30, 2026-12-24 or \"2026-12-24 18:30\"");
    let local = |time: DateTime| time.to_zoned_datetime(now.time_zone().clone()).map_err(|_| unknown());
    let found = if let Ok(ago) = text.parse::<Millis>() {
        let ago = i64::try_from(ago.get()).map_err(|_| unknown())?;
        now.checked_sub(ago.milliseconds()).map_err(|_| unknown())?.timestamp()
    } else if let Ok(time) = text.strip_suffix(" UTC").map_or_else(|| text.parse(), |rest| format!("{rest}Z").parse()) {
        time
    } else if let Ok(time) = text.parse::<DateTime>() {
        local(time)?.timestamp()
    } else {
        let time: Time = text.parse().map_err(|_| unknown())?;
        let today = now.date().to_datetime(time);
        // A time of day that is later than now means yesterday's.
        let last = if today > now.datetime() { today.checked_sub(1.day()).map_err(|_| unknown())? } else { today };
        local(last)?.timestamp()
    };
    Ok(TimeArgument(Timestamp::from_millis(u64::try_from(found.as_millisecond()).unwrap_or(0))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_time_formats() {
        let now: ZonedDateTime = "2026-12-24T12:30:00+01:00[Europe/Berlin]".parse().unwrap();
        let read = |text: &str| {
            let TimeArgument(found) = parse_time(text, &now).unwrap();
            let found = jiff::Timestamp::from_millisecond(found.millis().try_into().unwrap()).unwrap();
            found.to_zoned_datetime(now.time_zone().clone()).strftime("%d %H:%M:%S").to_string()
        };
        assert_eq!(read("2h"), "24 10:30:00");
        assert_eq!(read("90s"), "24 12:28:30");
        assert_eq!(read("11:00"), "24 11:00:00");
        assert_eq!(read("18:30"), "23 18:30:00", "the last time that it was that late");
        assert_eq!(read("2026-12-22"), "22 00:00:00");
        assert_eq!(read("2026-12-22 18:30"), "22 18:30:00");
        assert_eq!(read("2026-12-24T10:00:00Z"), "24 11:00:00");
        assert_eq!(read("2026-12-24 10:00:01.5+00"), "24 11:00:01", "as PostgreSQL prints it");
        assert_eq!(read("2026-12-24 10:00:00 UTC"), "24 11:00:00");
        for bad in ["", "yesterday", "-2h", "25:00", "2026-13-01", "2h ago"] {
            assert!(parse_time(bad, &now).unwrap_err().contains("invalid time"), "{bad}");
        }
    }
}
