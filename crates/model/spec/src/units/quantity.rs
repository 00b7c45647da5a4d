use std::borrow::Cow;
use std::fmt;
use std::ops::{Add, AddAssign, Div, Mul, Sub};
use std::str::FromStr;
use std::time::Duration;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::suggest::likely_unit;

/// The error for a string or number that is not a quantity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{given} is not {kind}: {reason}")]
pub struct InvalidQuantity {
    given: String,
    kind: &'static str,
    reason: String,
}

impl InvalidQuantity {
    /// Returns the error with another name for the expected quantity: `"a size"`.
    #[must_use]
    pub fn with_kind(self, kind: &'static str) -> Self {
        Self { kind, ..self }
    }
}

/// CPU time in millicores: `"500m"`, `0.5` and `"0.5"` are all half a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Cpu(u64);

/// Memory in bytes: `"256MiB"`, `"1.5GiB"`, `"500MB"`, or a plain number of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Bytes(u64);

/// A duration in milliseconds: `"250ms"`, `"2s"`, `"1.5m"`, `"1h"`, or a plain number of seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Millis(u64);

pub(crate) struct Suffix {
    text: &'static str,
    factor: u64,
}

pub(crate) const fn suffix(text: &'static str, factor: u64) -> Suffix {
    Suffix { text, factor }
}

/// Parses a number with a suffix and multiplies the two exactly, in integers. Rounds fractions up.
pub(crate) fn parse(
    text: &str,
    kind: &'static str,
    example: &str,
    suffixes: &[Suffix],
    max: u64,
) -> Result<u64, InvalidQuantity> {
    let fail = |reason: String| InvalidQuantity { given: format!("{:?}", clip(text)), kind, reason };
    let trimmed = text.trim();
    let split = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
    let number = &trimmed[..split];
    let unit = trimmed[split..].trim_start();
    if trimmed.starts_with('-') {
        return Err(fail("it is negative".into()));
    }
    if number.is_empty() {
        return Err(fail(format!("write it like {example}")));
    }
    let factor = suffixes.iter().find(|s| s.text == unit).map(|s| s.factor).ok_or_else(|| {
        let known: Vec<_> = suffixes.iter().map(|s| s.text).filter(|t| !t.is_empty()).collect();
        let known_units = known.join(", ");
        match likely_unit(unit, &known) {
            Some(likely) => fail(format!("unknown unit {unit:?}; did you mean \"{number}{likely}\"?")),
            None => fail(format!("unknown unit {:?}; expected one of {known_units}", clip(unit))),
        }
    })?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.len() > 20 || fraction.len() > 9 || fraction.contains('.') {
        return Err(fail(format!("write it like {example}")));
    }
    let whole: u128 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| fail("it is too large".into()))? };
    let scale = 10u128.pow(fraction.len() as u32);
    let part: u128 = if fraction.is_empty() { 0 } else { fraction.parse().map_err(|_| fail("not a number".into()))? };
    let scaled = (whole * scale + part) * u128::from(factor);
    let rounded = scaled.div_ceil(scale);
    match u64::try_from(rounded) {
        Ok(value) if value <= max => Ok(value),
        _ => Err(fail("it is too large".into())),
    }
}

fn from_f64(value: f64, kind: &'static str, factor: u64, max: u64) -> Result<u64, InvalidQuantity> {
    let fail = |reason: &str| InvalidQuantity { given: value.to_string(), kind, reason: reason.into() };
    if !value.is_finite() {
        return Err(fail("it is not a finite number"));
    }
    if value < 0.0 {
        return Err(fail("it is negative"));
    }
    // Rounding away floating-point errors first makes 0.1 cores 100 thousandths, and not 101.
    let scaled = (value * factor as f64 * 1e6).round() / 1e6;
    if scaled > max as f64 {
        return Err(fail("it is too large"));
    }
    Ok(scaled.ceil() as u64)
}

fn clip(text: &str) -> String {
    text.chars().take(40).collect()
}

/// Formats `value` in the largest unit that divides it exactly, which makes the text canonical.
pub(crate) fn format_exact(value: u64, units: &[(u64, &str)], plain: &str) -> String {
    for (factor, unit) in units {
        if value != 0 && value.is_multiple_of(*factor) {
            return format!("{}{unit}", value / factor);
        }
    }
    format!("{value}{plain}")
}

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;

impl Cpu {
    /// The largest amount that can be declared: a million cores.
    pub const MAX: Self = Self(1_000_000_000);
    const KIND: &'static str = "an amount of CPU";
    const SUFFIXES: &'static [Suffix] = &[suffix("", 1000), suffix("m", 1)];

    /// Creates an amount from millicores.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the amount in millicores.
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Creates an amount from a number of cores, rounded up to the next thousandth.
    pub fn from_cores(cores: f64) -> Result<Self, InvalidQuantity> {
        from_f64(cores, Self::KIND, 1000, Self::MAX.0).map(Self)
    }
}

impl FromStr for Cpu {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        parse(text, Self::KIND, "\"500m\", \"0.5\" or 0.5", Self::SUFFIXES, Self::MAX.0).map(Self)
    }
}

impl fmt::Display for Cpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Zero needs no unit.
        f.pad(&if self.0 == 0 { "0".to_owned() } else { format_exact(self.0, &[(1000, "")], "m") })
    }
}

impl Bytes {
    /// The largest amount that can be declared: one exbibyte.
    pub const MAX: Self = Self(1 << 60);
    const KIND: &'static str = "an amount of memory";
    const SUFFIXES: &'static [Suffix] = &[
        suffix("", 1),
        suffix("B", 1),
        suffix("KiB", KIB),
        suffix("MiB", MIB),
        suffix("GiB", GIB),
        suffix("TiB", TIB),
        suffix("kB", 1_000),
        suffix("KB", 1_000),
        suffix("MB", 1_000_000),
        suffix("GB", 1_000_000_000),
        suffix("TB", 1_000_000_000_000),
        suffix("Ki", KIB),
        suffix("Mi", MIB),
        suffix("Gi", GIB),
        suffix("Ti", TIB),
    ];

    /// Creates an amount from a number of bytes.
    pub const fn new(bytes: u64) -> Self {
        Self(bytes)
    }

    /// Returns the amount in bytes.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl FromStr for Bytes {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        parse(text, Self::KIND, "\"256MiB\" or \"1.5GiB\"", Self::SUFFIXES, Self::MAX.0).map(Self)
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format_exact(self.0, &[(TIB, "TiB"), (GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")], "B"))
    }
}

impl Millis {
    /// The longest duration that can be declared: 366 days.
    pub const MAX: Self = Self(366 * 24 * 3_600_000);
    const KIND: &'static str = "a duration";
    const SUFFIXES: &'static [Suffix] = &[
        suffix("s", 1_000),
        suffix("ms", 1),
        suffix("m", 60_000),
        suffix("min", 60_000),
        suffix("h", 3_600_000),
        suffix("d", 86_400_000),
    ];

    /// Creates a duration from a number of milliseconds.
    pub const fn new(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the duration in milliseconds.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Converts to a [`Duration`].
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

/// Converts a duration, truncating to whole milliseconds.
impl From<Duration> for Millis {
    fn from(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Saturating addition.
impl Add for Millis {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl AddAssign for Millis {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

/// Saturating subtraction.
impl Sub for Millis {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl Mul<u64> for Millis {
    type Output = Self;

    fn mul(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }
}

impl Div<u64> for Millis {
    type Output = Self;

    fn div(self, divisor: u64) -> Self {
        Self(self.0 / divisor)
    }
}

impl FromStr for Millis {
    type Err = InvalidQuantity;

    fn from_str(text: &str) -> Result<Self, InvalidQuantity> {
        parse(text, Self::KIND, "\"2s\", \"500ms\" or \"1m\"", Self::SUFFIXES, Self::MAX.0).map(Self)
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format_exact(self.0, &[(3_600_000, "h"), (60_000, "m"), (1_000, "s")], "ms"))
    }
}

/// Implements serde and JSON Schema for a quantity, which is written as its canonical text and read from a string or a number.
macro_rules! quantity_serde {
    ($type:ident, $number:expr, $pattern:literal, $description:literal) => {
        impl $type {
            /// Reads a plain number in the unit that the type's documentation names.
            pub fn from_number(number: f64) -> Result<Self, InvalidQuantity> {
                from_f64(number, Self::KIND, $number, Self::MAX.0).map(Self)
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Read;
                impl<'de> Visitor<'de> for Read {
                    type Value = $type;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str($type::KIND)
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$type, E> {
                        text.parse().map_err(E::custom)
                    }

                    fn visit_u64<E: de::Error>(self, number: u64) -> Result<$type, E> {
                        $type::from_number(number as f64).map_err(E::custom)
                    }

                    fn visit_i64<E: de::Error>(self, number: i64) -> Result<$type, E> {
                        $type::from_number(number as f64).map_err(E::custom)
                    }

                    fn visit_f64<E: de::Error>(self, number: f64) -> Result<$type, E> {
                        $type::from_number(number).map_err(E::custom)
                    }

                    // With `arbitrary_precision`, which Starlark turns on, serde_json passes a fraction as a map.
                    fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<$type, A::Error> {
                        let number = serde_json::Number::deserialize(de::value::MapAccessDeserializer::new(map));
                        match number.ok().and_then(|number| number.as_f64()) {
                            Some(number) => self.visit_f64(number),
                            None => Err(de::Error::invalid_type(de::Unexpected::Map, &self)),
                        }
                    }
                }
                deserializer.deserialize_any(Read)
            }
        }

        impl schemars::JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({
                    "description": $description,
                    "anyOf": [{ "type": "string", "pattern": $pattern }, { "type": "number", "minimum": 0 }],
                })
            }
        }
    };
}

quantity_serde!(Cpu, 1000, r"^[0-9]+(\.[0-9]+)?m?$", "CPU: cores (0.5) or millicores (\"500m\").");
quantity_serde!(
    Bytes,
    1,
    r"^[0-9]+(\.[0-9]+)? ?(B|[KMGT]i?B?|kB)?$",
    "Memory: \"256MiB\", \"1.5GiB\", \"500MB\", or bytes."
);
quantity_serde!(
    Millis,
    1000,
    r"^[0-9]+(\.[0-9]+)?(ms|s|m|min|h|d)$",
    "A duration: \"250ms\", \"2s\", \"1.5m\", \"1h\", or seconds."
);

#[cfg(test)]
mod tests;
