//! The quality of machines' clocks.

use std::fmt;

use icefield_spec::{Nanos, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// An agent's measurement of its machine's clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockReport {
    /// The time of the measurement by that clock, in Unix milliseconds.
    pub at: Timestamp,
    /// The state of the synchronisation.
    pub state: ClockState,
    /// The time source: a server address, or `GPS`, `NMEA`, `PPS` or `PTP`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Line>,
    /// The clock's error bound, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound: Option<ClockBound>,
    /// True if a leap second is announced for the end of the day.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leap: bool,
    /// The error from the GPS receiver that the agent reads, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver: Option<Line>,
}

/// The error bound of a clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockBound {
    /// The estimated offset from true time, in nanoseconds; positive if the clock is ahead.
    pub offset_ns: i64,
    /// The maximum deviation from true time, including the offset.
    pub error: Nanos,
    /// The clock's grade, which its error stays within until the next report; absent beyond 100 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grade: Option<Nanos>,
    /// The time since when the error has been within the grade, in Unix milliseconds.
    pub since: Timestamp,
}

/// The state of a clock's synchronisation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ClockState {
    /// The clock is synchronised to a source.
    Synchronised,
    /// The clock has lost its sources. Its error bound grows.
    Holdover,
    /// The clock has had no source yet.
    Unsynchronised,
    /// The sources disagree, and none has a majority.
    Conflict,
    /// The time daemon does not respond.
    NoDaemon,
}

/// A reading of a server's clock, by which an agent checks the rate of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerTime {
    /// The clock's ID. Only readings of the same clock are comparable.
    pub clock: u32,
    /// The time, in Unix milliseconds. It never jumps.
    pub now: Timestamp,
}

impl ClockReport {
    /// Returns the clock's accuracy class (its error bound, rounded up), if known.
    pub fn grade(&self) -> Option<Nanos> {
        self.bound?.grade
    }

    /// Returns the error bound of a timestamp from this clock; `None` if the timestamp predates the known bound.
    pub fn error_at(&self, time: Timestamp) -> Option<Nanos> {
        self.bound.filter(|bound| bound.since <= time)?.grade
    }

    /// Returns true if both differ only in what changes with each measurement.
    pub fn are_equivalent(one: Option<&Self>, other: Option<&Self>) -> bool {
        let (Some(one), Some(other)) = (one, other) else { return one == other };
        let lasting = |report: &Self| (report.state, report.leap, report.bound.map(|bound| (bound.grade, bound.since)));
        lasting(one) == lasting(other) && one.source == other.source && one.receiver == other.receiver
    }
}

impl fmt::Display for ClockState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Synchronised => "synchronised",
            Self::Holdover => "holdover",
            Self::Unsynchronised => "unsynchronised",
            Self::Conflict => "sources disagree",
            Self::NoDaemon => "no chrony",
        })
    }
}
