use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use icefield_api::{EnrollRequest, EnrollResponse};
use icefield_fs::write_private;
use icefield_pki::{Credential, Identity, JoinToken, KeyPair, PkiError, SigningRequest, joining_config};
use icefield_spec::MachineFacts;

use super::{IdentityDirectory, IdentityError, KeyringContent};
use crate::{Client, ClientError, Http, HttpOptions};

/// An error from joining a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The directory belongs to another machine, or to another role of this one.
    #[error("{path} belongs to {found}, but this is {identity}; give each a separate data directory")]
    Foreign {
        /// The path of the identity directory.
        path: PathBuf,
        /// The identity stored in the directory.
        found: Identity,
        /// The machine that wants to join.
        identity: Identity,
    },
    /// The identity cannot be stored.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A key or a certificate cannot be made or used.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The cluster has rejected the machine.
    #[error("cannot join the cluster at {}", servers.join(", "))]
    Rejected {
        /// The servers that were asked.
        servers: Vec<String>,
        /// The cause.
        #[source]
        source: Box<ClientError>,
    },
    /// The cluster's CA does not match the one pinned in the token.
    #[error("the cluster's trust bundle does not contain the CA pinned by the token; nothing was saved")]
    Unpinned,
}

/// The self-reported details of a joining machine.
#[derive(Debug, Clone)]
pub struct JoiningMachine {
    /// The identity that it asks for; `None` for the next free name of its token's pool.
    pub identity: Option<Identity>,
    /// The facts that the machine reports about its own hardware and location.
    pub facts: Option<MachineFacts>,
}

impl From<Identity> for JoiningMachine {
    fn from(identity: Identity) -> Self {
        Self { identity: Some(identity), facts: None }
    }
}

/// Joins a cluster with a token, and stores the new certificate in `directory`.
///
/// The key and the request are stored before they are sent. If the response is lost, the same request gets it again,
/// although the token has been used.
///
/// # Errors
/// The cluster refuses, or a file cannot be written.
pub async fn join(
    directory: &IdentityDirectory,
    servers: &[String],
    token: &JoinToken,
    JoiningMachine { identity, facts }: JoiningMachine,
) -> Result<KeyringContent, JoinError> {
    // A corrupt identity must not keep the machine from joining.
    let former = directory.load().ok().flatten().and_then(|content| content.credential);
    if let Some(identity) = identity.clone()
        && let Some(found) = former.as_ref().map(Credential::identity).filter(|found| **found != identity)
    {
        let path = directory.path.clone();
        let found = found.clone();
        return Err(JoinError::Foreign { path, found, identity });
    }
    let path = directory.joining();
    let (key, request) = match load_pending(&path) {
        Some(load_pending) => load_pending,
        None => begin(&path)?,
    };
    let http = Http::new(HttpOptions::default(), Some(joining_config(token.authority())));
    let request = EnrollRequest { token: token.reveal(), request, identity, facts };
    let response = Client::over(http, servers.to_vec()).enroll(&request).await;
    let rejected = |source| JoinError::Rejected { servers: servers.to_vec(), source: Box::new(source) };
    let EnrollResponse { chain, bundle, .. } = response.map_err(rejected)?;
    if !bundle.contains(token.authority()) {
        return Err(JoinError::Unpinned);
    }
    let content = KeyringContent::new(bundle, Some(Credential::new(chain, key)?));
    directory.save(&content)?;
    directory.record_token(token.id())?;
    // The request is no longer needed. If the machine joins again, it makes a new one.
    drop(fs::remove_file(path));
    Ok(content)
}

fn begin(path: &Path) -> Result<(KeyPair, SigningRequest), JoinError> {
    let key = KeyPair::generate()?;
    let request = key.request()?;
    let directory = path.parent().map_or(Ok(()), fs::create_dir_all);
    let text = format!("{}{}", key.to_pem(), request.as_pem());
    directory
        .and_then(|()| write_private(path, text.as_bytes()))
        .map_err(|source: io::Error| JoinError::Identity(IdentityError::Io { path: path.to_owned(), source }))?;
    Ok((key, request))
}

fn load_pending(path: &Path) -> Option<(KeyPair, SigningRequest)> {
    let text = fs::read_to_string(path).ok()?;
    let request = text.find("-----BEGIN CERTIFICATE REQUEST-----").map(|at| SigningRequest::from_pem(&text[at..]))?;
    Some((KeyPair::from_pem(&text).ok()?, request))
}
