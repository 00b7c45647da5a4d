//! Serialises a duration as its number of milliseconds, for `#[serde(with = "icefield_spec::plain_millis")]`. [`Millis`] itself is written
//! as a string like `"2s"`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Millis;

/// Writes the number of milliseconds.
pub fn serialize<S: Serializer>(duration: &Millis, serializer: S) -> Result<S::Ok, S::Error> {
    duration.get().serialize(serializer)
}

/// Reads a number of milliseconds.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Millis, D::Error> {
    u64::deserialize(deserializer).map(Millis::new)
}
