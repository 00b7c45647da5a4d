use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use icefield_api::operations::GetTrust;
use icefield_api::{TrustResponse, TypedOperation};
use icefield_pki::rustls::ClientConfig;
use icefield_pki::{ExpectedPeer, Fingerprint, Identity, SharedPolicy, client_config_with, explain, joining_config};
use reqwest::Response;
use reqwest::tls::TlsInfo;

use super::Keyring;
use super::discovery_result::{DiscoveryResult, ServerDiscovery, ServerList, member_urls};
use crate::body::{MAX_TRUST_BYTES, read_body};
use crate::{Http, HttpOptions};

/// The timeout of a discovery request.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(1);

impl Keyring {
    /// Asks all known servers which servers the cluster has and which were removed. Remembers the former, and rejects the latter from then
    /// on. A removed server would not report its own removal, and it could be the first to get the next request.
    ///
    /// `named` are the URLs that the user gave. [`DiscoveryResult`] describes how the responses are combined.
    ///
    /// Returns the URLs of all servers that may be asked now, beginning with those that have responded.
    ///
    /// # Errors
    /// A majority have certificates that are not trusted here, because the cluster has another CA by now.
    pub async fn discover(&self, named: &[String]) -> Result<Vec<String>, reqwest::Error> {
        let content = self.content();
        let result = DiscoveryResult::of_all(self, &content.servers, named).await?;
        let servers = result.updated_servers(&content.servers);
        let revoked = result.updated_revocations(&content.policy.revoked);
        if servers != content.servers || revoked != content.policy.revoked {
            self.update(|content| {
                content.servers = servers;
                content.policy.revoked = revoked;
            });
        }
        let mut urls = result.responders;
        let others = self.content().urls(named).into_iter().filter(|url| !urls.contains(url)).collect::<Vec<_>>();
        urls.extend(others);
        Ok(urls)
    }
}

impl ServerDiscovery for Keyring {
    /// The error if most servers have certificates that are not trusted here.
    type Error = reqwest::Error;

    async fn query(&self, servers: &[String], quorum: usize) -> Result<Vec<ServerList>, reqwest::Error> {
        let content = self.content();
        // Servers that are rejected are asked, too, because a rogue server may have reported their removal.
        let everyone = SharedPolicy::default();
        let tls = client_config_with(&content.bundle, content.credential.as_ref(), ExpectedPeer::Server, everyone);
        let is_known =
            |answer: &ServerList| answer.revoked == content.policy.revoked && answer.servers == content.servers;
        query_all(tls, servers, quorum, |responses| responses.iter().all(is_known)).await
    }
}

/// Returns the URLs of `named` that belong to the cluster's servers, as most of them say. This is for a client that has only a
/// token, which names the `authority`. If there is no such majority, all URLs are returned.
pub(crate) async fn without_removed(authority: Fingerprint, named: &[String]) -> Vec<String> {
    let quorum = named.len() / 2 + 1;
    let agree = |responses: &[ServerList]| responses.iter().all(|response| response.servers == responses[0].servers);
    // The request that follows reports an error better.
    let responses = query_all(joining_config(authority), named, quorum, agree).await.unwrap_or_default();
    let members = member_urls(responses, named, quorum);
    if members.is_empty() { named.to_vec() } else { members }
}

/// Queries `servers` (URLs) without a token, until all have responded or failed, or `quorum` have responded and `is_settled` accepts the
/// result.
async fn query_all(
    tls: ClientConfig,
    servers: &[String],
    quorum: usize,
    is_settled: impl Fn(&[ServerList]) -> bool,
) -> Result<Vec<ServerList>, reqwest::Error> {
    let options = HttpOptions { connect: DISCOVERY_TIMEOUT, certificates: true, ..HttpOptions::default() };
    let http = Http::new(options, Some(tls)).client();
    let query = async |server: &String| {
        // Use a stale read. Otherwise every server would forward the request to the leader.
        let request = http.get(format!("{server}{}?stale=true", GetTrust::OPERATION.path)).timeout(DISCOVERY_TIMEOUT);
        let response = request.send().await?.error_for_status()?;
        let name = sender(&response);
        let body = read_body(response, MAX_TRUST_BYTES).await?;
        let list = |TrustResponse { servers, servers_as_of: as_of, revoked, .. }| ServerList {
            from: server.clone(),
            name,
            servers,
            as_of,
            revoked,
        };
        Ok(serde_json::from_slice(&body).map(list))
    };
    let mut transport: FuturesUnordered<_> = servers.iter().map(query).collect();
    let mut responses = Vec::new();
    let mut untrusted = Vec::new();
    while let Some(response) = transport.next().await {
        match response {
            Ok(Ok(response)) => responses.push(response),
            Ok(Err(error)) => tracing::debug!(%error, "a server's trust response is not valid JSON"),
            Err(error) if explain(&error).is_some() => untrusted.push(error),
            Err(error) => tracing::debug!(%error, "cannot fetch the trust bundle from a server"),
        }
        if responses.len() >= quorum && is_settled(&responses) {
            break;
        }
    }
    match untrusted.len() >= quorum.max(1) {
        true => Err(untrusted.swap_remove(0)),
        false => Ok(responses),
    }
}

/// Returns the name in the certificate of the server that sent `response`. It is empty if there is no certificate, so
/// that all such servers count as one.
fn sender(response: &Response) -> String {
    let certificate = response.extensions().get::<TlsInfo>().and_then(TlsInfo::peer_certificate);
    let identity = certificate.and_then(|certificate| Identity::of(&certificate.into()).ok());
    identity.map_or(String::new(), |identity| identity.name().to_string())
}
