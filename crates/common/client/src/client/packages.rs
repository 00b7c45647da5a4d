use bytes::Bytes;
use icefield_api::operations::SendPackage;
use icefield_api::{FilePart, PackageProgress};

use super::{Client, ClientError};

/// Requests about packages.
impl Client {
    /// Uploads the chunk of package `name` at offset `at` of `size`, with at most [`FilePart::MAX_BYTES`] bytes. The response has the next
    /// offset; an empty chunk only queries it.
    pub async fn send_package(
        &self,
        name: &str,
        size: u64,
        at: u64,
        part: Bytes,
    ) -> Result<PackageProgress, ClientError> {
        let call = self.prepare(SendPackage, [&name], &FilePart)?.query("at", at).query("size", size);
        self.send_json(call.with_part(part)).await
    }
}
