use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// A cron schedule with a time zone.
///
/// A time skipped by daylight saving fires right after the gap. A repeated time fires on its first occurrence. Patterns that match every
/// hour (`30 * * * *`) act as intervals instead: they miss skipped times and fire twice at repeated ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// Minute, hour, day of the month, month, and day of the week, as in `cron`: `"0 3 * * *"`.
    pub cron: String,
    /// The time zone, by its IANA name: `"Europe/Berlin"`.
    #[serde(default = "Schedule::utc", skip_serializing_if = "is_utc")]
    pub timezone: String,
}

/// A parsed schedule with its time zone.
#[derive(Debug, Clone)]
pub struct ParsedSchedule {
    cron: croner::Cron,
    zone: TimeZone,
    /// True if the pattern admits every hour.
    is_every_hour: bool,
}

/// The values that each cron field matches. An empty list matches every value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CalendarFields {
    /// Minutes.
    pub minutes: Vec<u16>,
    /// Hours.
    pub hours: Vec<u16>,
    /// Days of the month.
    pub days: Vec<u16>,
    /// Months, from 1.
    pub months: Vec<u16>,
    /// Days of the week; 0 is Sunday. If days of the month are given too, a day only needs to match one of the two lists.
    pub weekdays: Vec<u16>,
}

/// The maximum number of days of each month.
const MAX_DAYS_PER_MONTH: [u16; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

impl Schedule {
    /// The maximum length of a pattern, in bytes. It is limited because the leader parses patterns again and again. A pattern that lists
    /// every value has fewer than 400 bytes.
    const MAX_LEN: usize = 1_000;

    /// Returns the default time zone.
    pub fn utc() -> String {
        "UTC".into()
    }

    /// Parses the schedule.
    ///
    /// # Errors
    /// Returns the error in the pattern or the time zone. [`InvalidSchedule::help`] has advice on it.
    pub fn timetable(&self) -> Result<ParsedSchedule, InvalidSchedule> {
        if self.cron.len() > Self::MAX_LEN {
            let pattern = self.cron[..self.cron.floor_char_boundary(40)].to_owned();
            return Err(InvalidSchedule::Pattern {
                pattern,
                reason: format!("it is longer than {} bytes", Self::MAX_LEN),
            });
        }
        let pattern = |reason: String| InvalidSchedule::Pattern { pattern: self.cron.clone(), reason };
        let fields: Vec<&str> = self.cron.split_whitespace().collect();
        if fields.len() != 5 {
            return Err(pattern(format!("it has {}", count(fields.len()))));
        }
        // The library accepts more characters than the programs that schedules are converted for, such as systemd.
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '*' | ',' | '-' | '/');
        if let Some(sign) = self.cron.chars().find(|c| !c.is_whitespace() && !plain(*c)) {
            return Err(pattern(format!("unexpected character {sign:?}")));
        }
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
        let cron = parser.parse(&self.cron).map_err(|error| pattern(error.to_string()))?;
        if [&cron.pattern.days, &cron.pattern.days_of_week].iter().any(|field| field.has_modifiers()) {
            return Err(pattern("\"L\" and \"W\" are not supported".into()));
        }
        let zone = TimeZoneDatabase::bundled()
            .get(&self.timezone)
            .map_err(|_| InvalidSchedule::Timezone { name: self.timezone.clone() })?;
        let is_every_hour = cron.pattern.hours.values().len() == 24;
        let timetable = ParsedSchedule { cron, zone, is_every_hour };
        if !timetable.has_possible_date() || timetable.next_run_after(Timestamp::EPOCH).is_none() {
            return Err(pattern("it never matches a date".into()));
        }
        Ok(timetable)
    }
}

impl ParsedSchedule {
    /// Returns the first time after `at`, or `None` if there is none.
    pub fn next_run_after(&self, at: Timestamp) -> Option<Timestamp> {
        let at = jiff::Timestamp::from_millisecond(i64::try_from(at.millis()).ok()?).ok()?;
        let next = if self.is_every_hour {
            self.cron.find_next_occurrence(&at.to_zoned_datetime(self.zone.clone()), false).ok()?.timestamp()
        } else {
            self.next_on_calendar(at)?
        };
        u64::try_from(next.as_millisecond()).ok().map(Timestamp::from_millis)
    }

    /// Returns the first time after `at`, for a pattern that names certain hours.
    ///
    /// The library makes up for skipped times only if a pattern has a single hour and minute. So it searches the plain
    /// calendar here, where no time is skipped or repeated, and the time zone is applied to the result.
    fn next_on_calendar(&self, at: jiff::Timestamp) -> Option<jiff::Timestamp> {
        let mut local = self.zone.to_datetime(at);
        loop {
            let without_zone = local.to_zoned_datetime(TimeZone::UTC).ok()?;
            local = self.cron.find_next_occurrence(&without_zone, false).ok()?.datetime();
            let time = self.first_instant(local)?;
            // In a repeated hour, the first occurrence may already be over.
            if time > at {
                return Some(time);
            }
        }
    }

    /// Returns the instant at which clocks first show `local`, or the end of the gap if they skip it.
    fn first_instant(&self, local: DateTime) -> Option<jiff::Timestamp> {
        let instant = self.zone.to_ambiguous_timestamp(local);
        let AmbiguousOffset::Gap { after, .. } = instant.offset() else { return instant.earlier().ok() };
        let before_gap = instant.earlier().ok()?;
        let gap = self.zone.following(before_gap).find(|transition| transition.offset() == after)?;
        Some(gap.timestamp())
    }

    /// True if one of the days exists in one of the months. For 30 February, the library would search through 3,000 years.
    fn has_possible_date(&self) -> bool {
        let CalendarFields { days, months, .. } = self.fields();
        let Some(first) = days.iter().min() else { return true };
        if !self.cron.pattern.is_dow_wildcard() {
            return true;
        }
        let mut lengths =
            (1..).zip(MAX_DAYS_PER_MONTH).filter(|(month, _)| months.is_empty() || months.contains(month));
        lengths.any(|(_, length)| *first <= length)
    }

    /// Returns the values that each field admits.
    pub fn fields(&self) -> CalendarFields {
        let pattern = &self.cron.pattern;
        let some = |values: Vec<u16>, all: usize| if values.len() == all { Vec::new() } else { values };
        let days = if pattern.is_dom_wildcard() { Vec::new() } else { pattern.days.values() };
        let mut weekdays = if pattern.is_dow_wildcard() { Vec::new() } else { pattern.days_of_week.values() };
        weekdays.iter_mut().for_each(|day| *day %= 7);
        weekdays.sort_unstable();
        weekdays.dedup();
        CalendarFields {
            minutes: some(pattern.minutes.values(), 60),
            hours: some(pattern.hours.values(), 24),
            days: some(days, 31),
            months: some(pattern.months.values(), 12),
            weekdays: some(weekdays, 7),
        }
    }
}

/// The error for a schedule that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchedule {
    /// The pattern is malformed, or matches no day at all.
    #[error("{pattern:?} is not a cron schedule: {reason}")]
    Pattern {
        /// The invalid cron expression.
        pattern: String,
        /// The error in the pattern.
        reason: String,
    },
    /// The time zone does not exist.
    #[error("unknown time zone {name:?}")]
    Timezone {
        /// The name that was given.
        name: String,
    },
}

impl InvalidSchedule {
    /// Returns advice on how to fix the error.
    pub fn help(&self) -> String {
        match self {
            Self::Pattern { pattern, .. } => match pattern.trim_start_matches('@') {
                "hourly" => "write \"0 * * * *\"",
                "daily" | "midnight" => "write \"0 0 * * *\"",
                "weekly" => "write \"0 0 * * sun\"",
                "monthly" => "write \"0 0 1 * *\"",
                "yearly" | "annually" => "write \"0 0 1 1 *\"",
                every if every.starts_with("every") => "write \"*/5 * * * *\" for every five minutes",
                _ => "write minute, hour, day of the month, month and day of the week, like \"30 3 * * mon-fri\"",
            }
            .into(),
            Self::Timezone { name } => {
                let database = TimeZoneDatabase::bundled();
                let names: Vec<String> = database.available().map(|name| name.to_string()).collect();
                match crate::nearest(name, names.iter().map(String::as_str)) {
                    Some(near) => format!("did you mean {near:?}?"),
                    None => "write its IANA name, like \"Europe/Berlin\" or \"UTC\"".into(),
                }
            }
        }
    }
}

fn is_utc(timezone: &str) -> bool {
    timezone == "UTC"
}

fn count(fields: usize) -> String {
    if fields == 1 { "1 field, not 5".into() } else { format!("{fields} fields, not 5") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(cron: &str, timezone: &str) -> Schedule {
        Schedule { cron: cron.into(), timezone: timezone.into() }
    }

    /// Returns the first `count` times after `from`, as local times.
    fn times(cron: &str, timezone: &str, from: &str, count: usize) -> Vec<String> {
        let timetable = schedule(cron, timezone).timetable().unwrap();
        let from = from.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        let mut at = Timestamp::from_millis(u64::try_from(from).unwrap());
        let mut times = Vec::new();
        for _ in 0..count {
            at = timetable.next_run_after(at).unwrap();
            let time = jiff::Timestamp::from_millisecond(i64::try_from(at.millis()).unwrap()).unwrap();
            times.push(time.to_zoned_datetime(timetable.zone.clone()).strftime("%d.%m. %H:%M %Z").to_string());
        }
        times
    }

    #[test]
    fn a_time_that_is_skipped_comes_after_the_gap_and_one_that_is_there_twice_once() {
        // On 29 March 2026 Berlin's clocks went from 2:00 to 3:00, on 25 October from 3:00 back to 2:00.
        let daily = |from| times("30 2 * * *", "Europe/Berlin", from, 3);
        assert_eq!(daily("2026-03-28T00:00:00Z"), ["28.03. 02:30 CET", "29.03. 03:00 CEST", "30.03. 02:30 CEST"]);
        assert_eq!(daily("2026-10-24T00:00:00Z"), ["24.10. 02:30 CEST", "25.10. 02:30 CEST", "26.10. 02:30 CET"]);
        let hourly = times("30 * * * *", "Europe/Berlin", "2026-10-24T23:45:00Z", 4);
        assert_eq!(hourly, ["25.10. 02:30 CEST", "25.10. 02:30 CET", "25.10. 03:30 CET", "25.10. 04:30 CET"]);
    }

    #[test]
    fn each_of_several_times_a_day_comes_once_when_the_clocks_change() {
        let spring = |cron| times(cron, "Europe/Berlin", "2026-03-28T23:00:00Z", 3);
        assert_eq!(spring("30 2,14 * * *"), ["29.03. 03:00 CEST", "29.03. 14:30 CEST", "30.03. 02:30 CEST"]);
        assert_eq!(spring("0,30 2 * * *"), ["29.03. 03:00 CEST", "30.03. 02:00 CEST", "30.03. 02:30 CEST"]);
        assert_eq!(spring("0 */3 * * *"), ["29.03. 03:00 CEST", "29.03. 06:00 CEST", "29.03. 09:00 CEST"]);
        let autumn = |cron| times(cron, "Europe/Berlin", "2026-10-24T22:00:00Z", 3);
        assert_eq!(autumn("30 2,14 * * *"), ["25.10. 02:30 CEST", "25.10. 14:30 CET", "26.10. 02:30 CET"]);
        assert_eq!(autumn("0,30 2 * * *"), ["25.10. 02:00 CEST", "25.10. 02:30 CEST", "26.10. 02:00 CET"]);
        let in_second_half = times("0,30 2 * * *", "Europe/Berlin", "2026-10-25T01:15:00Z", 1);
        assert_eq!(in_second_half, ["26.10. 02:00 CET"]);
        // In Ittoqqortoormiit, the clock goes from Saturday 23:00 to Sunday 0:00.
        let saturdays = times("30 23 * * sat", "America/Scoresbysund", "2026-03-28T00:00:00Z", 2);
        assert_eq!(saturdays, ["29.03. 00:00 -01", "04.04. 23:30 -01"]);
    }

    #[test]
    fn knows_names_ranges_lists_and_steps() {
        let from = "2026-01-01T00:00:00Z";
        assert_eq!(
            times("*/20 9-17/4 * * mon-fri", "UTC", from, 3),
            ["01.01. 09:00 UTC", "01.01. 09:20 UTC", "01.01. 09:40 UTC"]
        );
        assert_eq!(times("0 0 1 jan,jul *", "UTC", from, 2), ["01.07. 00:00 UTC", "01.01. 00:00 UTC"]);
        // A day only needs to match one of the two day fields, as in every cron.
        assert_eq!(times("0 0 13 * fri", "UTC", from, 3), ["02.01. 00:00 UTC", "09.01. 00:00 UTC", "13.01. 00:00 UTC"]);
        assert_eq!(times("0 0 29 2 *", "UTC", from, 1), ["29.02. 00:00 UTC"]);
        assert_eq!(times("0 0 31 2 mon", "UTC", from, 1), ["02.02. 00:00 UTC"]);
        assert_eq!(times("0 0 31 2,3 *", "UTC", from, 1), ["31.03. 00:00 UTC"]);
    }

    #[test]
    fn says_what_is_wrong() {
        let wrong = |cron: &str, timezone: &str| {
            let error = schedule(cron, timezone).timetable().unwrap_err();
            format!("{error} ({})", error.help())
        };
        for (cron, reason) in [
            ("", "it has 0 fields, not 5"),
            ("0 0 3 * * *", "it has 6 fields, not 5"),
            ("@daily", "it has 1 field, not 5"),
            ("0 0 L * *", "are not supported"),
            ("0 0 * * 5#2", "unexpected character '#'"),
            ("0 0 30 2 *", "it never matches a date"),
            ("0 0 31 feb,4,6,9,11 *", "it never matches a date"),
            ("1,".repeat(1_000_000).as_str(), "is not a cron schedule: it is longer than 1000 bytes"),
        ] {
            assert!(wrong(cron, "UTC").contains(reason), "{cron}: {}", wrong(cron, "UTC"));
        }
        for bad in ["61 * * * *", "* 24 * * *", "a b c d e", "5-1 * * * *", "*/0 * * * *"] {
            assert!(schedule(bad, "UTC").timetable().is_err(), "{bad}");
        }
        insta::assert_snapshot!(wrong("0 3 * * *", "Europe/Berlim"), @r#"unknown time zone "Europe/Berlim" (did you mean "Europe/Berlin"?)"#);
        insta::assert_snapshot!(wrong("0 3 * * *", "Mars"), @r#"unknown time zone "Mars" (write its IANA name, like "Europe/Berlin" or "UTC")"#);
    }

    #[test]
    fn gives_its_fields() {
        let fields = schedule("0,30 3 * * sun,7", "UTC").timetable().unwrap().fields();
        assert_eq!(fields.minutes, [0, 30]);
        assert_eq!((fields.hours, fields.weekdays), (vec![3], vec![0]));
        assert!(fields.days.is_empty() && fields.months.is_empty());
    }
}
