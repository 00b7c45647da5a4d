use icefield_spec::{Bytes, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Line;

/// The trouble of one node with a log sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogSinkFailure {
    /// The log sink.
    pub sink: ServiceName,
    /// The reason why it gets nothing at the moment; absent if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Line>,
    /// The number of lines that it has refused lately.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: u64,
    /// The reason for the last refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Line>,
    /// The output that the node has deleted lately before the sink accepted it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: Bytes,
}

impl LogSinkFailure {
    /// Creates the entry of a log sink that works.
    pub const fn none(sink: ServiceName) -> Self {
        Self { sink, failure: None, refused: 0, refusal: None, lost: Bytes::new(0) }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
