use std::fmt;
use std::str::FromStr;

use icefield_spec::{InvalidName, Name, ServiceName};

/// The target of a rollout: a service by its name, or a base as `base/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RolloutTarget {
    Service(ServiceName),
    Base(Name),
}

impl FromStr for RolloutTarget {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        match text.strip_prefix("base/") {
            Some(base) => Ok(Self::Base(Name::new(base)?)),
            None => Ok(Self::Service(text.parse()?)),
        }
    }
}

impl fmt::Display for RolloutTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => write!(f, "{name}"),
            Self::Base(name) => write!(f, "base/{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_is_recognised_by_its_prefix() {
        for service in ["web", "shop/web"] {
            let expected = RolloutTarget::Service(service.parse().unwrap());
            assert_eq!(service.parse::<RolloutTarget>().unwrap(), expected);
        }
        assert_eq!("base/std".parse::<RolloutTarget>().unwrap(), RolloutTarget::Base(Name::new("std").unwrap()));
        for bad in ["base/", "base/a/b", "shop/web/3", ""] {
            assert!(bad.parse::<RolloutTarget>().is_err(), "{bad}");
        }
    }
}
