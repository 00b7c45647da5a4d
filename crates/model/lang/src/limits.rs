use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The limits of an evaluation.
///
/// The defaults are far above the needs of a real cluster, and far below what would harm the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// The number of function calls and loop iterations, over all files.
    pub steps: u64,
    /// The memory limit, in bytes.
    pub memory: u64,
    /// The maximum call depth.
    pub depth: usize,
    /// The maximum source file size, in bytes.
    pub source: u64,
    /// The number of clusters, bases, nodes, pools, namespaces, services and jobs together.
    pub declarations: usize,
    /// The timeout of an isolated evaluation.
    pub time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            steps: 20_000_000,
            memory: 512 << 20,
            depth: 200,
            source: 4 << 20,
            declarations: 200_000,
            time: Duration::from_secs(20),
        }
    }
}
