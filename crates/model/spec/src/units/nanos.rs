use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::quantity::{Suffix, format_exact, parse, suffix};
use crate::InvalidQuantity;

/// A duration in nanoseconds, for clocks and frames: `"500ns"`, `"20us"`, `"1.5ms"`, `"2s"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Nanos(u64);

impl Nanos {
    /// The longest duration: about a hundred years. The sum of a few of them does not overflow.
    pub const MAX: Self = Self(3_200_000_000_000_000_000);
    const SUFFIXES: &'static [Suffix] = &[
        suffix("ns", 1),
        suffix("us", 1_000),
        suffix("µs", 1_000),
        suffix("ms", 1_000_000),
        suffix("s", 1_000_000_000),
    ];

    /// Creates a duration from a number of nanoseconds, up to [`Self::MAX`].
    pub const fn new(nanos: u64) -> Self {
        if nanos > Self::MAX.0 { Self::MAX } else { Self(nanos) }
    }

    /// Returns the duration in nanoseconds.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Converts to a [`Duration`].
    pub const fn duration(self) -> Duration {
        Duration::from_nanos(self.0)
    }

    /// Formats the duration for display, rounded up to three digits: `"1.24ms"`.
    pub fn rounded(self) -> String {
        let step = 10_u64.pow(self.0.checked_ilog10().unwrap_or(0).saturating_sub(2));
        let nanos = self.0.next_multiple_of(step);
        let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us")];
        let (size, unit) = units.into_iter().find(|(size, _)| nanos >= *size).unwrap_or((1, "ns"));
        format!("{}{unit}", nanos as f64 / size as f64)
    }
}

impl From<Duration> for Nanos {
    fn from(duration: Duration) -> Self {
        Self::new(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl FromStr for Nanos {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        parse(text, "a duration", "\"2ms\" or \"50us\"", Self::SUFFIXES, Self::MAX.0).map(Self)
    }
}

impl fmt::Display for Nanos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format_exact(self.0, &[(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us")], "ns"))
    }
}

impl Serialize for Nanos {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Nanos {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Cow::<'de, str>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl schemars::JsonSchema for Nanos {
    fn schema_name() -> Cow<'static, str> {
        "Nanos".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A short duration: \"500ns\", \"20us\", \"1.5ms\", \"2s\".",
            "pattern": r"^[0-9]+(\.[0-9]+)?(ns|us|µs|ms|s)$",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_exact_and_rounding_never_lowers() {
        for nanos in [0, 1, 999, 1_500, 2_000_000, 1_000_000_001, u64::MAX].map(Nanos::new) {
            assert_eq!(nanos.to_string().parse(), Ok(nanos));
        }
        let rounded = [0, 999, 1_231_000, 999_001, 45_000_000_000].map(|nanos| Nanos::new(nanos).rounded());
        assert_eq!(rounded, ["0ns", "999ns", "1.24ms", "1ms", "45s"]);
    }
}
