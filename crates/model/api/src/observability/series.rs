//! The cluster's built-in metrics history.

use std::collections::BTreeMap;

use icefield_spec::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The measurements of one subject over time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimeSeries {
    /// The schema version of the response.
    pub schema: u32,
    /// The source of the values.
    pub source: SeriesSource,
    /// The timestamps in ascending order, in Unix milliseconds.
    pub times: Vec<Timestamp>,
    /// The values at these times, by name; null where nothing was measured. docs/observability.md lists the names.
    pub values: BTreeMap<String, Vec<Option<f32>>>,
}

/// The source of a [`TimeSeries`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SeriesSource {
    /// The cluster's own history.
    History,
    /// The configured Prometheus server.
    Prometheus,
    /// The built-in history, because the configured Prometheus failed or has no data.
    Fallback,
}

/// The blocks of a server's history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryBlocks {
    /// The key of each block, with the times of its points and the seconds that each covers.
    pub blocks: Vec<(u64, Vec<(u32, u32)>)>,
}

/// One page of a metrics history block, as transferred between servers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BlockPage {
    /// The subjects in their order, each with its compressed points in base64. Empty after the last one.
    pub chunks: Vec<(String, String)>,
}
