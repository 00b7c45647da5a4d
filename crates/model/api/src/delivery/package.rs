use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of a request that is no JSON value, but a part of a file.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct FilePart;

impl FilePart {
    /// The most bytes of a part.
    pub const MAX_BYTES: usize = 4 << 20;
}

/// The progress of sending a package to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageProgress {
    /// The version of the response's format.
    pub schema: u32,
    /// The number of bytes that have arrived. The next part begins there.
    pub received: u64,
    /// True if a majority of the servers has the whole package.
    pub stored: bool,
}
