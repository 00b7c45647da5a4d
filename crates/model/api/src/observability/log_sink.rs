use icefield_spec::{Bytes, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// A node's delivery failures for one log sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogSinkFailure {
    /// The log sink.
    pub sink: ServiceName,
    /// The current delivery error, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Line>,
    /// The number of log lines that the sink rejected recently.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: u64,
    /// The reason for the last rejection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Line>,
    /// The amount of log output recently deleted before the sink accepted it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: Bytes,
}

impl LogSinkFailure {
    /// Creates an entry with no failures.
    pub const fn none(sink: ServiceName) -> Self {
        Self { sink, failure: None, refused: 0, refusal: None, lost: Bytes::new(0) }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
