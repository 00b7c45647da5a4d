use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Marks a request body that is a raw chunk of a file instead of JSON.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct FilePart;

impl FilePart {
    /// The maximum chunk size, in bytes.
    pub const MAX_BYTES: usize = 4 << 20;
}

/// The progress of a package upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageProgress {
    /// The schema version of the response.
    pub schema: u32,
    /// The number of bytes received, which is the offset of the next chunk.
    pub received: u64,
    /// True if a quorum of servers has the whole package.
    pub stored: bool,
}
