use std::borrow::Cow;
use std::ops::{Add, AddAssign, Sub};

use serde::{Deserialize, Serialize};

use crate::Millis;

/// A point in time, in milliseconds since the Unix epoch (UTC). In JSON it is that number.
///
/// Arithmetic saturates at [`Self::EPOCH`] and [`Self::MAX`]. Subtracting a later time gives a zero duration, to tolerate clock skew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The Unix epoch, the minimum timestamp. It also means "never" when taking the maximum of several timestamps.
    pub const EPOCH: Self = Self(0);
    /// The maximum timestamp.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a time from the milliseconds since the Unix epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Formats it to the second: `2027-01-02 10:21:27 UTC`.
    pub fn utc(self) -> String {
        let time = jiff::Timestamp::from_millisecond(self.0.cast_signed()).unwrap_or_default();
        time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
    }

    /// Returns the milliseconds since the Unix epoch.
    pub const fn millis(self) -> u64 {
        self.0
    }
}

impl Sub for Timestamp {
    type Output = Millis;

    fn sub(self, earlier: Self) -> Millis {
        Millis::new(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Millis> for Timestamp {
    type Output = Self;

    fn add(self, duration: Millis) -> Self {
        Self(self.0.saturating_add(duration.get()))
    }
}

impl AddAssign<Millis> for Timestamp {
    fn add_assign(&mut self, duration: Millis) {
        *self = *self + duration;
    }
}

impl Sub<Millis> for Timestamp {
    type Output = Self;

    fn sub(self, duration: Millis) -> Self {
        Self(self.0.saturating_sub(duration.get()))
    }
}

/// The schema is that of a plain number, as the JSON is.
impl schemars::JsonSchema for Timestamp {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        u64::schema_name()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        u64::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_durations_combine() {
        let noon = Timestamp::from_millis(43_200_000);
        let minute = Millis::new(60_000);
        assert_eq!((noon + minute) - noon, minute);
        assert_eq!(noon - (noon + minute), Millis::default(), "a clock that goes back does no harm");
        assert_eq!((Timestamp::EPOCH - minute, Timestamp::MAX + minute), (Timestamp::EPOCH, Timestamp::MAX));
        assert_eq!(serde_json::to_string(&noon).unwrap(), "43200000");
    }
}
