use icefield_api::operations::{
    GetNodeSecrets, GetRegistryLogin, ListSecrets, RegisterServerKey, RemoveSecret, SetSecret,
};
use icefield_api::{
    Done, NodeSecrets, RegistryLogin, RegistryLoginRequest, SecretList, SecretRequest, SecretResponse, ServerKeyRequest,
};
use icefield_spec::{Name, SecretName};

use super::{Client, ClientError};

/// Requests for secrets.
impl Client {
    /// Sets the value of a secret.
    pub async fn set_secret(&self, request: &SecretRequest) -> Result<SecretResponse, ClientError> {
        self.call(SetSecret, [], request).await
    }

    /// Returns a registry's credentials from a pull secret.
    pub async fn registry_login(&self, request: &RegistryLoginRequest) -> Result<RegistryLogin, ClientError> {
        self.call(GetRegistryLogin, [], request).await
    }

    /// Returns all secrets, without their values.
    pub async fn secrets(&self) -> Result<SecretList, ClientError> {
        self.call(ListSecrets, [], &()).await
    }

    /// Removes a secret; with `force` even if services use it.
    pub async fn remove_secret(
        &self,
        name: &SecretName,
        namespace: Option<&Name>,
        force: bool,
    ) -> Result<SecretList, ClientError> {
        let call = self.prepare(RemoveSecret, [name], &())?;
        self.send_json(call.query("force", force).query_if("namespace", namespace)).await
    }

    /// Returns the given versions of the secrets that a node needs.
    pub async fn some_node_secrets(
        &self,
        node: &Name,
        versions: &[icefield_spec::SecretVersion],
    ) -> Result<NodeSecrets, ClientError> {
        let only = versions.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        // A longer list might not fit into the head of a request.
        let only = Some(only).filter(|only| only.len() < 4_000);
        self.send_json(self.prepare(GetNodeSecrets, [node], &())?.query_if("only", only)).await
    }

    /// Registers the public key of a server.
    pub async fn server_key(&self, server: &str, request: &ServerKeyRequest) -> Result<Done, ClientError> {
        self.call(RegisterServerKey, [&server], request).await
    }
}
