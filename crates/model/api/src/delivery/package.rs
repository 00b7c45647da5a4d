use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Marks a request body that is a raw chunk of a file instead of JSON.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct FilePart;

impl FilePart {
    /// The maximum size in bytes of a part.
    pub const MAX_BYTES: usize = 4 << 20;
}

/// The progress of a package upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageProgress {
    /// The schema version of the response.
    pub schema: u32,
    /// The number of bytes that have arrived. The next part begins there.
    pub received: u64,
    /// True if a quorum of servers has the whole package.
    pub stored: bool,
}
