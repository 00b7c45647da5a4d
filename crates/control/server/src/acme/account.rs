//! The cluster's ACME accounts.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::header::USER_AGENT;
use icefield_client::{read_body, send_untrusted};
use icefield_cluster::state::SecretId;
use icefield_spec::{Acme, SecretName};
use instant_acme::{Account, BodyWrapper, BytesResponse, HttpClient, NewAccount};
use tokio::sync::Mutex;

use super::{AcmeError, record};
use crate::context::{Context, ExternalClients, ExternalError, secret};

/// The largest response of a CA, in bytes. A chain of certificates has about 4 KiB.
const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// The lock that keeps concurrent orders from registering an account each.
#[derive(Default)]
pub(super) struct AcmeAccounts(Mutex<()>);

impl AcmeAccounts {
    /// Returns the account for a CA and a contact address, and registers one if there is none.
    pub(super) async fn get(&self, context: &Context, acme: &Acme) -> Result<Account, AcmeError> {
        let name = SecretName::new(Acme::SECRET).map_err(ExternalError::other)?;
        let key = format!("{} {}", acme.directory, acme.email);
        // New clients read the CA bundle again, so a private CA's root needs no restart.
        let transport = Transport(Arc::new(ExternalClients::new(&context.extras.authorities)));
        let builder = Account::builder_with_http(Box::new(transport));
        let guard = self.0.lock().await;
        let mut accounts: BTreeMap<String, serde_json::Value> = BTreeMap::new();
        if context.group.state().await.secrets.newest(&SecretId { namespace: None, name: name.clone() }).is_some() {
            accounts = serde_json::from_slice(secret(context, &name).await?.reveal()).unwrap_or_default();
        }
        if let Some(credentials) = accounts.get(&key).and_then(|json| serde_json::from_str(&json.to_string()).ok()) {
            drop(guard);
            return Ok(builder.from_credentials(credentials).await?);
        }
        let contact = format!("mailto:{}", acme.email);
        let wanted = NewAccount { contact: &[&contact], terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&wanted, acme.directory.clone(), None).await?;
        accounts.insert(key, serde_json::to_value(credentials)?);
        record::store(context, &name, &accounts).await?;
        Ok(account)
    }
}

/// Adapts the server's external HTTP client, with its timeouts and size limits, to the ACME library.
struct Transport(Arc<ExternalClients>);

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let clients = Arc::clone(&self.0);
        Box::pin(async move { send(&clients, request).await.map_err(|error| instant_acme::Error::Other(error.into())) })
    }
}

async fn send(clients: &ExternalClients, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, ExternalError> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(ExternalError::other)?.to_bytes();
    let request = clients.request(head.method, &head.uri.to_string()).await?;
    let sent = send_untrusted(request.header(USER_AGENT, "icefield").headers(head.headers).body(body)).await;
    // Without the host, a failed lookup would seem to be about the name in the certificate.
    let host = head.uri.host().unwrap_or_default();
    let response = sent.map_err(|error| {
        ExternalError::Other(format!("cannot reach the CA at {host}: {}", ExternalError::from(error)))
    })?;
    let (mut parts, ()) = hyper::Response::new(()).into_parts();
    parts.status = response.status();
    parts.headers = response.headers().clone();
    Ok(BytesResponse { parts, body: Box::new(read_body(response, MAX_RESPONSE_BYTES).await?) })
}
