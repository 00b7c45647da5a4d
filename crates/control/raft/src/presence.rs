//! Health probes between servers.

use bytes::Bytes;
use icefield_api::{ClusterVersion, FullDisk, ServerHealth};

use super::group::Group;
use super::rpc::RpcError;

impl Group {
    /// Returns this server's health report.
    pub(super) fn presence(&self) -> ServerHealth {
        let disk = self.full().map(|full| FullDisk::new(full.free, &full.path));
        ServerHealth { supports: ClusterVersion::SUPPORTED, disk }
    }

    /// Handles another server's health probe.
    pub(super) fn handle_alive(&self, request: &Bytes) -> Result<Vec<u8>, RpcError> {
        self.probes.receive(request);
        serde_json::to_vec(&self.presence()).map_err(|error| RpcError::Stopped(error.to_string()))
    }
}
