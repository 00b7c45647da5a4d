use std::fmt;

use serde::{Deserialize, Serialize};

/// The version of the replicated state machine: its commands, their effects, and the node configs that it derives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
pub struct ClusterVersion(u32);

impl ClusterVersion {
    /// The version that every cluster starts with.
    pub const FIRST: Self = Self(1);

    /// The name of the transient systemd timer that rolls back an unconfirmed upgrade.
    pub const ROLLBACK_TIMER: &str = "icefield-upgrade";

    /// The newest version that this program supports.
    pub const SUPPORTED: Self = Self(1);

    /// Returns the newest version that this machine can promise to support. While the timer of an unconfirmed upgrade may still put an
    /// older program back, that is only the first.
    pub fn of_this_machine() -> Self {
        let timer = format!("/run/systemd/transient/{}.timer", Self::ROLLBACK_TIMER);
        if std::path::Path::new(&timer).exists() { Self::FIRST } else { Self::SUPPORTED }
    }

    /// Returns the version with this number.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// True if a JSON parser's error may mean that the text is from a newer release. serde has no kind for that, so only hints depend on it.
pub fn suggests_newer_release(parse_error: &str) -> bool {
    ["unknown field", "unknown variant"].iter().any(|start| parse_error.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_names_suggest_a_newer_release() {
        let suggests = |json| {
            suggests_newer_release(&serde_json::from_str::<icefield_spec::TimeSync>(json).unwrap_err().to_string())
        };
        assert!(suggests(r#"{"kind": "sundial"}"#) && suggests(r#"{"kind": "ntp", "servers": [], "pool": true}"#));
        assert!(!suggests(r#"{"kind": "ntp"}"#) && !suggests("<html>"));
    }
}
