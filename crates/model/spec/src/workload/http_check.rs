use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The request of an HTTP check besides its path, and the response that the check expects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HttpCheck {
    /// The method of the request.
    #[serde(skip_serializing_if = "is_get")]
    pub method: HttpMethod,
    /// Headers to send. `Host` replaces the node's address.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// The certificate verification mode. If absent, the check does not use TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<CheckTls>,
    /// True to follow redirects to the same replica, up to [`Self::MAX_REDIRECTS`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
    /// The statuses that mean healthy. By default, these are 200 to 399.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub status: Vec<StatusRange>,
    /// A string that the first 64 KiB of the response's body must contain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contains: Option<String>,
}

/// The method of an HTTP check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum HttpMethod {
    /// GET.
    #[default]
    Get,
    /// HEAD. The response has no body.
    Head,
    /// OPTIONS.
    Options,
    /// POST, with an empty body.
    Post,
}

/// The certificate verification mode of a health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckTls {
    /// A CA that the node trusts must have issued it, for the host that the check names or for the node's address.
    Verified,
    /// Skips certificate verification.
    Unverified,
}

/// An HTTP status or an inclusive range: `"200"`, `"200-299"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatusRange {
    first: u16,
    last: u16,
}

/// An error parsing a [`StatusRange`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid HTTP status {0:?}: expected one like 200 or \"200-299\"")]
pub struct InvalidStatus(String);

impl HttpCheck {
    /// The maximum number of redirects that a check follows.
    pub const MAX_REDIRECTS: usize = 5;

    /// True if nothing but the path was declared.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// True if a response with this status means healthy.
    pub fn accepts(&self, status: u16) -> bool {
        if self.status.is_empty() {
            (200..400).contains(&status)
        } else {
            self.status.iter().any(|range| range.contains(status))
        }
    }

    /// Returns the declared header `Host`.
    pub fn host(&self) -> Option<&str> {
        let mut headers = self.headers.iter();
        headers.find(|(name, _)| name.eq_ignore_ascii_case("host")).map(|(_, value)| value.as_str())
    }
}

impl HttpMethod {
    /// All methods, by name.
    pub const ALL: [(&'static str, Self); 4] =
        [("GET", Self::Get), ("HEAD", Self::Head), ("OPTIONS", Self::Options), ("POST", Self::Post)];

    /// Returns the method as it is sent.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Head => "HEAD",
            Self::Options => "OPTIONS",
            Self::Post => "POST",
        }
    }
}

impl CheckTls {
    /// Both modes, by name.
    pub const ALL: [(&'static str, Self); 2] = [("verified", Self::Verified), ("unverified", Self::Unverified)];
}

impl StatusRange {
    /// Creates the range from `first` to `last`, including both. Returns `None` if it is empty or has other numbers than
    /// 100 to 599.
    pub const fn new(first: u16, last: u16) -> Option<Self> {
        if first < 100 || last > 599 || first > last { None } else { Some(Self { first, last }) }
    }

    /// True if `status` is in the range.
    pub const fn contains(self, status: u16) -> bool {
        self.first <= status && status <= self.last
    }
}

impl fmt::Display for StatusRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { write!(f, "{}", self.first) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

impl FromStr for StatusRange {
    type Err = InvalidStatus;

    fn from_str(text: &str) -> Result<Self, InvalidStatus> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let number = |text: &str| text.trim().parse::<u16>().ok();
        let range = number(first).zip(number(last)).and_then(|(first, last)| Self::new(first, last));
        range.ok_or_else(|| InvalidStatus(text.chars().take(40).collect()))
    }
}

impl Serialize for StatusRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for StatusRange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Cow::<'de, str>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for StatusRange {
    fn schema_name() -> Cow<'static, str> {
        "StatusRange".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "pattern": "^[1-5][0-9]{2}(-[1-5][0-9]{2})?$",
            "description": "An HTTP status or an inclusive range: \"200\", \"200-299\".",
        })
    }
}

fn is_get(method: &HttpMethod) -> bool {
    *method == HttpMethod::Get
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_a_number_or_a_range() {
        for good in ["200", "200-299"] {
            assert_eq!(good.parse::<StatusRange>().unwrap().to_string(), good);
        }
        for bad in ["", "2xx", "99", "600", "299-200", "200-", "-200", "200-300-400"] {
            assert!(bad.parse::<StatusRange>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn redirects_are_healthy_unless_something_else_is_declared() {
        let declared =
            HttpCheck { status: vec!["200-299".parse().unwrap(), "401".parse().unwrap()], ..HttpCheck::default() };
        let statuses = [199, 200, 302, 400, 401];
        assert_eq!(statuses.map(|status| HttpCheck::default().accepts(status)), [false, true, true, false, false]);
        assert_eq!(statuses.map(|status| declared.accepts(status)), [false, true, false, false, true]);
    }
}
