use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use icefield_spec::{InvalidQuantity, Millis, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The TTL of a token: a duration, or `forever`, which must be given explicitly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Validity {
    /// The token expires this long after its creation.
    For(Millis),
    /// The token is valid until it is revoked.
    Forever,
}

impl Validity {
    const FOREVER: &'static str = "forever";

    /// Returns the time when a token that is created at `now` expires; `None` for never.
    pub fn expires(self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::For(time) => Some(now + time),
            Self::Forever => None,
        }
    }
}

/// The default TTL: 90 days.
impl Default for Validity {
    fn default() -> Self {
        Self::For(Millis::new(90 * 24 * 3_600_000))
    }
}

impl FromStr for Validity {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        if text == Self::FOREVER { Ok(Self::Forever) } else { text.parse().map(Self::For) }
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::For(time) => fmt::Display::fmt(time, f),
            Self::Forever => f.pad(Self::FOREVER),
        }
    }
}

impl Serialize for Validity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Validity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Read {
            Text(String),
            Time(Millis),
        }
        match Read::deserialize(deserializer)? {
            Read::Text(text) => text.parse().map_err(serde::de::Error::custom),
            Read::Time(time) => Ok(Self::For(time)),
        }
    }
}

impl schemars::JsonSchema for Validity {
    fn schema_name() -> Cow<'static, str> {
        "Validity".into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "description": "The TTL of a token: a duration, or `forever`.",
            "anyOf": [generator.subschema_for::<Millis>(), { "const": Self::FOREVER }],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_a_time_or_forever() {
        let read = |text: &str| serde_json::from_str::<Validity>(text).map_err(|error| error.to_string());
        for validity in [Validity::Forever, Validity::For(Millis::new(3_600_000)), Validity::default()] {
            assert_eq!(read(&serde_json::to_string(&validity).unwrap()), Ok(validity));
        }
        assert_eq!(read("60"), Ok(Validity::For(Millis::new(60_000))));
        assert!(read("\"for ever\"").unwrap_err().contains("duration"));
        let now = Timestamp::from_millis(1_000);
        let expires = Timestamp::from_millis(7_776_001_000);
        assert_eq!((Validity::default().expires(now), Validity::Forever.expires(now)), (Some(expires), None));
    }
}
