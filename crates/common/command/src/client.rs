//! Access to the cluster and to public HTTP servers.

use std::fmt::Debug;
use std::time::Duration;

use icefield_client::{Client, Http, HttpOptions};
use icefield_spec::Spec;

use crate::CommandError;
use crate::environment::ca_bundle_path;

/// Connects to the user's cluster on demand, so that work that needs no cluster also needs no login.
pub trait Connector: Debug + Send + Sync {
    /// Returns a client, or `None` if no cluster is configured.
    fn connect(&self) -> Result<Option<Client>, CommandError>;
}

/// Disables long polling: the server responds immediately with the current state.
pub const NO_WAIT: Duration = Duration::ZERO;

/// Returns true for a cluster without TLS, which runs on this machine only.
pub fn is_dev_cluster(client: &Client) -> bool {
    client.servers().iter().all(|url| url.starts_with("http://"))
}

/// Validates a server or cache URL, and strips trailing slashes.
pub fn checked(url: &str) -> Result<String, CommandError> {
    let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    match host.filter(|host| !host.is_empty() && !host.contains(char::is_whitespace)) {
        Some(_) => Ok(url.trim_end_matches('/').to_owned()),
        None => Err(CommandError::new(format!("invalid server URL {url:?}"))
            .hint("expected a URL such as https://10.0.0.1:7700")),
    }
}

/// Returns an HTTP client for public servers. Their certificates must come from a CA that this machine trusts.
pub fn public_http(options: HttpOptions) -> Result<Http, CommandError> {
    let path = ca_bundle_path();
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("cannot load CA certificates from {}", path.display()), error)
    };
    let text = std::fs::read_to_string(&path).map_err(|error| failed(&error))?;
    let config = icefield_pki::public_config(&text).map_err(|error| failed(&error))?;
    Ok(Http::new(options, Some(config)))
}

/// Fetches the applied spec, and fails if there is none yet.
pub async fn applied_spec(client: &Client) -> Result<Spec, CommandError> {
    client.spec().await?.ok_or_else(|| {
        CommandError::new("no machines are declared yet; an operator must first apply a file with node() or pool()")
    })
}
