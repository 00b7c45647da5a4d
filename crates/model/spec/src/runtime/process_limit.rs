use std::fmt;

use schemars::JsonSchema;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A resource that the kernel limits for each process (`man 2 setrlimit`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LimitedResource {
    /// The size of a core dump, in bytes.
    Core,
    /// The CPU time, in seconds.
    Cpu,
    /// The maximum size of a file that the process writes, in bytes.
    Fsize,
    /// The maximum locked memory, in bytes.
    Memlock,
    /// The size of its user's message queues, in bytes.
    Msgqueue,
    /// The number of open files.
    Nofile,
    /// The number of processes and threads of its user.
    Nproc,
    /// The highest real-time priority.
    Rtprio,
    /// The number of pending signals per user.
    Sigpending,
    /// The size of the stack, in bytes.
    Stack,
}

impl LimitedResource {
    /// All resources, by name. The order is that of the variants.
    pub const ALL: [(&'static str, Self); 10] = [
        ("core", Self::Core),
        ("cpu", Self::Cpu),
        ("fsize", Self::Fsize),
        ("memlock", Self::Memlock),
        ("msgqueue", Self::Msgqueue),
        ("nofile", Self::Nofile),
        ("nproc", Self::Nproc),
        ("rtprio", Self::Rtprio),
        ("sigpending", Self::Sigpending),
        ("stack", Self::Stack),
    ];

    /// Returns its name, such as `nofile`.
    pub const fn as_str(self) -> &'static str {
        Self::ALL[self as usize].0
    }

    /// True if its limit is a number of bytes.
    pub const fn is_size(self) -> bool {
        matches!(self, Self::Core | Self::Fsize | Self::Memlock | Self::Msgqueue | Self::Stack)
    }
}

/// The limit of a [`LimitedResource`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// A finite limit.
    AtMost(u64),
    /// There is no limit.
    Unlimited,
}

impl Limit {
    /// The keyword for no limit.
    pub const UNLIMITED: &str = "unlimited";
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(number) => number.fmt(f),
            Self::Unlimited => f.pad(Self::UNLIMITED),
        }
    }
}

impl Serialize for Limit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::AtMost(number) => serializer.serialize_u64(*number),
            Self::Unlimited => serializer.serialize_str(Self::UNLIMITED),
        }
    }
}

impl<'de> Deserialize<'de> for Limit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Read;
        impl Visitor<'_> for Read {
            type Value = Limit;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an integer, or \"unlimited\"")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Limit, E> {
                if text == Limit::UNLIMITED {
                    return Ok(Limit::Unlimited);
                }
                Err(E::invalid_value(de::Unexpected::Str(text), &self))
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Limit, E> {
                Ok(Limit::AtMost(number))
            }
        }
        deserializer.deserialize_any(Read)
    }
}

impl JsonSchema for Limit {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Limit".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "description": "An rlimit: a number, or \"unlimited\".",
            "anyOf": [{ "type": "integer", "minimum": 0 }, { "const": Self::UNLIMITED }],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_a_number_or_unlimited() {
        for (text, limit) in
            [("0", Limit::AtMost(0)), ("65536", Limit::AtMost(65_536)), ("\"unlimited\"", Limit::Unlimited)]
        {
            assert_eq!(serde_json::from_str::<Limit>(text).unwrap(), limit);
            assert_eq!(serde_json::to_string(&limit).unwrap(), text);
        }
        for bad in ["-1", "1.5", "\"many\"", "null"] {
            assert!(serde_json::from_str::<Limit>(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn each_resource_has_the_word_of_its_json() {
        for (word, resource) in LimitedResource::ALL {
            assert_eq!((resource.as_str(), serde_json::to_value(resource).unwrap()), (word, word.into()));
        }
    }
}
