//! Schedules in the syntax of systemd timers.

use std::fmt::Write;

use icefield_spec::{CalendarFields, Schedule};

const WEEKDAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];

/// Converts a schedule to values of `OnCalendar=`. Returns `None` for an invalid schedule. Unlike Icefield's own
/// [`ParsedSchedule`](icefield_spec::Timetable), systemd omits times that the clock skips in spring.
///
/// If a schedule has both days of the month and days of the week, a day only needs to match one of the two. systemd
/// requires both to match, so such a schedule becomes two values.
pub(crate) fn calendar(schedule: &Schedule) -> Option<Vec<String>> {
    let fields = schedule.timetable().ok()?.fields();
    let times = if fields.days.is_empty() || fields.weekdays.is_empty() {
        vec![value(&fields, &fields.days, &fields.weekdays, &schedule.timezone)]
    } else {
        let by_day = value(&fields, &fields.days, &[], &schedule.timezone);
        vec![by_day, value(&fields, &[], &fields.weekdays, &schedule.timezone)]
    };
    Some(times)
}

fn value(fields: &CalendarFields, days: &[u16], weekdays: &[u16], timezone: &str) -> String {
    let mut out = String::new();
    if !weekdays.is_empty() {
        let names: Vec<&str> = weekdays.iter().map(|day| WEEKDAYS[usize::from(*day) % 7]).collect();
        let _ = write!(out, "{} ", names.join(","));
    }
    let months = list(&fields.months);
    let days = list(days);
    let hours = list(&fields.hours);
    let minutes = list(&fields.minutes);
    let _ = write!(out, "*-{months}-{days} {hours}:{minutes}:00 {timezone}");
    out
}

/// Formats a list of values. An empty list means all values.
fn list(values: &[u16]) -> String {
    if values.is_empty() {
        return "*".into();
    }
    values.iter().map(|value| format!("{value:02}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_are_calendars() {
        let of = |cron: &str, timezone: &str| {
            calendar(&Schedule { cron: cron.into(), timezone: timezone.into() }).unwrap().join(" | ")
        };
        assert_eq!(of("0 3 * * *", "Europe/Berlin"), "*-*-* 03:00:00 Europe/Berlin");
        assert_eq!(of("*/30 * * * mon-fri", "UTC"), "Mon,Tue,Wed,Thu,Fri *-*-* *:00,30:00 UTC");
        assert_eq!(of("5 4 1 jan,jul *", "UTC"), "*-01,07-01 04:05:00 UTC");
        assert_eq!(of("0 0 13 * fri", "UTC"), "*-*-13 00:00:00 UTC | Fri *-*-* 00:00:00 UTC");
    }
}
