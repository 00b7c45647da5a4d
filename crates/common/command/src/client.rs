//! Access to the cluster and to public HTTP servers.

use std::fmt::Debug;
use std::time::Duration;

use icefield_client::{Client, Http, HttpOptions};
use icefield_spec::Spec;

use crate::CommandError;
use crate::environment::authorities_file;

/// Connects to the user's cluster on demand, so that work that needs no cluster also needs no login.
pub trait Connector: Debug + Send + Sync {
/// Returns a client, or `None` if no cluster is configured.
fn connect(&self) -> Result<Option<Client>, CommandError>;
}

/// A wait of zero: the server answers at once with the present state.
pub const NO_WAIT: Duration = Duration::ZERO;

/// Returns true for a cluster without certificates, which runs on this machine only.
pub fn is_development(client: &Client) -> bool {
    client.servers().iter().all(|url| url.starts_with("http://"))
}

/// Checks the URL of a server or a cache, and returns it without slashes at its end.
pub fn checked(url: &str) -> Result<String, CommandError> {
    let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    match host.filter(|host| !host.is_empty() && !host.contains(char::is_whitespace)) {
        Some(_) => Ok(url.trim_end_matches('/').to_owned()),
        None => Err(CommandError::new(format!("{url:?} is not the URL of a server"))
            .hint("write it like https://10.0.0.1:7700")),
    }
}

/// Returns an HTTP client for public servers. Their certificates must come from a CA that this machine trusts.
pub fn public_http(options: HttpOptions) -> Result<Http, CommandError> {
    let path = authorities_file();
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("{} has no authorities to trust", path.display()), error)
    };
    let text = std::fs::read_to_string(&path).map_err(|error| failed(&error))?;
    let config = icefield_cache::public_config(&text).map_err(|error| failed(&error))?;
    Ok(Http::new(options, Some(config)))
}

/// Fetches the applied spec, which a team's declaration needs around it.
pub async fn in_force(client: &Client) -> Result<Spec, CommandError> {
    client.spec().await?.ok_or_else(|| {
        CommandError::new("no machines are declared yet; an operator applies a file with node() or pool() first")
    })
}
