use std::sync::atomic::Ordering;

use icefield_api::operations::{
    CreateJoinToken, CreateToken, Enroll, GetAuditLog, GetCa, GetTrust, ListJoinTokens, ListTokens, RecoverAdmin,
    RenewCertificate, RevokeJoinToken, RevokeTokens, RotateCa, RotateToken,
};
use icefield_api::{
    AdminTokenRequest, AuditLog, CaStatus, Done, EnrollRequest, EnrollResponse, JoinTokenRequest, JoinTokens,
    RenewRequest, RenewResponse, RotateRequest, TrustResponse, TrustRevisions, TypedOperation, UserTokenRequest,
    UserTokenRotation, UserTokenStatus, UserTokens,
};
use icefield_pki::TokenId;
use icefield_spec::{Name, Revision, Timestamp};

use super::{Client, ClientError};
use crate::body::{MAX_TRUST_BYTES, read_body};

/// Requests for certificates, tokens and the audit log.
impl Client {
    /// Returns the trusted CAs, the revoked certificates, and the servers.
    pub async fn trust(&self) -> Result<TrustResponse, ClientError> {
        self.call(GetTrust, [], &()).await
    }

    /// Requests this machine's first certificate.
    pub async fn enroll(&self, request: &EnrollRequest) -> Result<EnrollResponse, ClientError> {
        self.call(Enroll, [], request).await
    }

    /// Reports which CAs this machine trusts, and asks for its next certificate.
    pub async fn renew(&self, request: &RenewRequest) -> Result<RenewResponse, ClientError> {
        self.call(RenewCertificate, [], request).await
    }

    /// Returns the certificate authorities, and the progress of a rotation.
    pub async fn ca(&self) -> Result<CaStatus, ClientError> {
        self.call(GetCa, [], &()).await
    }

    /// Starts a rotation of the certificate authority, or continues one.
    pub async fn rotate_ca(&self, request: &RotateRequest) -> Result<CaStatus, ClientError> {
        self.call(RotateCa, [], request).await
    }

    /// Returns the join tokens.
    pub async fn join_tokens(&self) -> Result<JoinTokens, ClientError> {
        self.call(ListJoinTokens, [], &()).await
    }

    /// Registers a join token.
    pub async fn create_join_token(&self, request: &JoinTokenRequest) -> Result<JoinTokens, ClientError> {
        self.call(CreateJoinToken, [], request).await
    }

    /// Revokes a join token.
    pub async fn revoke_join_token(&self, id: TokenId) -> Result<JoinTokens, ClientError> {
        self.call(RevokeJoinToken, [&id], &()).await
    }

    /// Returns the tokens of users and API clients.
    pub async fn tokens(&self) -> Result<UserTokens, ClientError> {
        self.call(ListTokens, [], &()).await
    }

    /// Registers the token of a user or an API client.
    pub async fn create_token(&self, request: &UserTokenRequest) -> Result<UserTokens, ClientError> {
        self.call(CreateToken, [], request).await
    }

    /// Rotates a user's token.
    pub async fn rotate_token(&self, name: &Name, request: &UserTokenRotation) -> Result<UserTokens, ClientError> {
        self.call(RotateToken, [name], request).await
    }

    /// Gives an admin a new token. The request must be authenticated with a server's certificate.
    pub async fn recover_admin(&self, request: &AdminTokenRequest) -> Result<Done, ClientError> {
        self.call(RecoverAdmin, [], request).await
    }

    /// Revokes all tokens of a user.
    pub async fn revoke_token(&self, name: &Name) -> Result<UserTokens, ClientError> {
        self.call(RevokeTokens, [name], &()).await
    }

    /// Returns the entries of the audit log after number `after`.
    pub async fn audit(&self, after: u64) -> Result<AuditLog, ClientError> {
        self.send_json(self.prepare(GetAuditLog, [], &())?.query("after", after)).await
    }

    /// Reports once that this client's token expires soon, if a response says so.
    pub(super) fn report_token_expiry(&self, response: &reqwest::Response) {
        let Some(on_expiry) = self.token_expiry else { return };
        let ends = response.headers().get(UserTokenStatus::EXPIRY_HEADER);
        let ends = ends.and_then(|value| value.to_str().ok()?.parse().ok()).map(Timestamp::from_millis);
        if let Some(ends) = ends
            && !self.expiry_reported.swap(true, Ordering::Relaxed)
        {
            on_expiry(ends);
        }
    }

    /// Returns true if a response shows that the cluster's trust settings differ from this client's: another bundle, or
    /// other revoked certificates.
    pub(super) fn is_outdated(&self, response: &reqwest::Response) -> bool {
        let Some(keyring) = &self.trust_keyring else { return false };
        let value_of = |header| response.headers().get(header).and_then(|value| value.to_str().ok()?.parse().ok());
        let content = keyring.content();
        value_of(TrustRevisions::HEADER).is_some_and(|value_of: Revision| value_of != content.bundle.revision())
            || value_of(TrustRevisions::REVOKED_HEADER)
                .is_some_and(|value_of: Revision| value_of != content.policy.revoked.revision())
    }

    /// Fetches the cluster's current trust settings from `server`, and stores them in the keyring.
    pub(super) async fn follow(&self, server: &str) {
        let Some(keyring) = &self.trust_keyring else { return };
        let response = self
            .http
            .client()
            .get(format!("{server}{}", GetTrust::OPERATION.path))
            .timeout(Self::RESPONSE_TIMEOUT)
            .send()
            .await;
        let body = match response {
            Ok(response) => read_body(response, MAX_TRUST_BYTES).await,
            Err(error) => Err(error),
        };
        let response: Option<TrustResponse> = body.ok().and_then(|body| serde_json::from_slice(&body).ok());
        if let Some(TrustResponse { bundle, revoked, .. }) = response {
            keyring.update(|content| {
                content.bundle = bundle;
                content.policy.revoked = revoked;
            });
        }
    }
}
