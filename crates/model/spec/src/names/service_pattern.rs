use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{InvalidName, Name, ServiceName};

/// A service or job (`web`, `bank/web`), or all of a namespace (`bank/*`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub enum ServicePattern {
    /// One service or job.
    One(ServiceName),
    /// All services and jobs of a namespace.
    Namespace(Name),
}

impl ServicePattern {
    /// True if the pattern matches this service or job.
    pub fn matches(&self, service: &ServiceName) -> bool {
        match self {
            Self::One(name) => name == service,
            Self::Namespace(namespace) => service.namespace() == Some(namespace.as_str()),
        }
    }
}

impl FromStr for ServicePattern {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        match text.strip_suffix("/*") {
            Some(namespace) => Name::new(namespace).map(Self::Namespace),
            None => text.parse().map(Self::One),
        }
    }
}

impl TryFrom<String> for ServicePattern {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<Self, InvalidName> {
        text.parse()
    }
}

impl From<ServicePattern> for String {
    fn from(pattern: ServicePattern) -> Self {
        pattern.to_string()
    }
}

impl fmt::Display for ServicePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(name) => name.fmt(f),
            Self::Namespace(namespace) => write!(f, "{namespace}/*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_written_like_a_service_or_with_a_star() {
        for text in ["web", "bank/web", "bank/*"] {
            let pattern: ServicePattern = text.parse().unwrap();
            assert_eq!(serde_json::to_value(&pattern).unwrap(), text);
            assert_eq!(serde_json::from_value::<ServicePattern>(text.into()).unwrap(), pattern);
        }
        for text in ["", "*", "/*", "bank/w*", "Bank/*"] {
            assert!(text.parse::<ServicePattern>().is_err(), "{text}");
        }
    }
}
