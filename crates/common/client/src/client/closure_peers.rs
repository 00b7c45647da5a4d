use icefield_api::ClosurePeers;
use icefield_api::operations::GetClosurePeers;
use icefield_spec::Name;

use super::{Client, ClientError};

/// Requests for closures.
impl Client {
    /// Returns the nodes from which `node` may fetch the closure whose store path begins with `hash`. Only the node's agent may ask.
    pub async fn closure_peers(&self, node: &Name, hash: &str) -> Result<ClosurePeers, ClientError> {
        self.send_json(self.prepare(GetClosurePeers, [node], &())?.query("hash", hash)).await
    }
}
