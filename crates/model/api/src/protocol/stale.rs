use icefield_spec::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::StateVersion;

/// The freshness of a stale read, which a server served from its local state without contacting the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stale {
    /// The version of the server's state.
    pub version: StateVersion,
    /// The time of the server's last contact with a leader (or, as the leader, with a quorum), in Unix milliseconds; none if there was none
    /// since it started.
    pub last_leader_contact: Option<Timestamp>,
}

impl Stale {
    /// The header of every response that may be out of date. Its value is `version=N`, followed by `;
    /// last-contact=MILLISECONDS` if the server has heard from a leader.
    pub const HEADER: &str = "icefield-stale";

    /// Returns the header's value.
    pub fn header(&self) -> String {
        match self.last_leader_contact {
            Some(heard) => format!("version={}; last-contact={}", self.version, heard.millis()),
            None => format!("version={}", self.version),
        }
    }
}
