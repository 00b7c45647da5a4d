use icefield_spec::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::StateVersion;

/// The state that a response is from which a server gave on its own, without asking the others. It may be out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stale {
    /// The version of the server's state.
    pub version: StateVersion,
    /// The time when the server last heard from a leader, or was a leader that a majority answered, in milliseconds
    /// since 1970; none if that has not happened since its start.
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
