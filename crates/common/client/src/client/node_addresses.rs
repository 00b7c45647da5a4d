use icefield_api::NodeAddresses;
use icefield_api::operations::GetNodeAddresses;
use icefield_spec::Name;

use super::Client;
use crate::ClientError;

impl Client {
    /// Returns the addresses of all nodes, for the firewall of `node`.
    pub async fn node_addresses(&self, node: &Name) -> Result<NodeAddresses, ClientError> {
        self.call(GetNodeAddresses, [node], &()).await
    }
}
