use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{TokenVerifier, Validity};
use icefield_client::{IdentityDirectory, KeyringContent};
use icefield_cluster::state::{Secret, TrustStep, VALIDITY};
use icefield_cluster::{Applied, Command, State};
use icefield_fs::write_private;
use icefield_pki::{CertificateAuthority, Chain, Credential, Identity, KeyPair, UserToken};
use icefield_raft::{Group, Leader};
use icefield_secrets::VaultError;
use icefield_spec::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::SecurityError;
use crate::clock::Clock;
use crate::secrets::{SecretStore, member_names};

/// The CA and the identities that the first server makes before there is a state to store them in. They stay in
/// a file until the state has them, so that a crash in between loses nothing.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Bootstrap {
    authority: CertificateAuthority,
    server: Chain,
    admin: Name,
    token: Secret,
}

impl Bootstrap {
    fn path(data: &Path) -> PathBuf {
        data.join("founding.json")
    }

    /// Returns the path of the file with the first admin's token.
    pub(crate) fn admin_token(data: &Path) -> PathBuf {
        data.join("admin-token")
    }

    /// Loads uncommitted bootstrap data from an earlier start.
    pub(crate) fn load_pending(data: &Path) -> Result<Option<Self>, SecurityError> {
        let path = Self::path(data);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(SecurityError::Io { path, source }),
        };
        serde_json::from_slice(&text).map(Some).map_err(|error| SecurityError::Io { path, source: error.into() })
    }

    /// Creates a CA, this server's identity, and the first admin's token. All are on the disk when it returns.
    pub(crate) fn begin(
        data: &Path,
        directory: &IdentityDirectory,
        name: &Name,
        now: Timestamp,
    ) -> Result<KeyringContent, SecurityError> {
        // The cluster's name is not known before the first apply. The server's name does as well, because the subject is only informative.
        let authority = CertificateAuthority::create(name, now)?;
        let key = KeyPair::generate()?;
        let chain = authority.issue(&key.request()?, &Identity::Server(name.clone()), VALIDITY, now)?;
        let token = UserToken::generate(authority.fingerprint())?;
        let proof = TokenVerifier { id: token.id(), hash: token.hash(), authority: token.authority() };
        let admin = Name::new("admin").map_err(|error| SecurityError::Name(error.to_string()))?;
        let bootstrap = Self {
            authority,
            server: chain.clone(),
            admin,
            token: Secret::new(proof, Validity::default().expires(now)),
        };
        let bundle = (&bootstrap.authority).into();
        let content = KeyringContent::new(bundle, Some(Credential::new(chain, key)?));
        let write = |path: PathBuf, content: &[u8]| {
            write_private(&path, content).map_err(|source| SecurityError::Io { path, source })
        };
        write(Self::admin_token(data), format!("{}\n", token.reveal()).as_bytes())?;
        let text = serde_json::to_vec(&bootstrap).map_err(io::Error::from);
        let text = text.map_err(|source| SecurityError::Io { path: Self::path(data), source })?;
        directory.save(&content)?;
        write(Self::path(data), &text)?;
        Ok(content)
    }
}

/// The part of this server's identity that the state does not have yet.
pub(crate) enum PendingIdentity {
    /// The CA and the identities that the first server has made.
    Bootstrap(Box<Bootstrap>),
    /// The certificate that a restored server has issued to itself.
    Adoption(Chain),
}

impl PendingIdentity {
    /// Returns the next command that stores it in the state. The cluster key must be there before anything is sealed with it.
    fn command(
        &self,
        state: &State,
        vault: &SecretStore,
        member_names: &BTreeSet<String>,
        at: Timestamp,
    ) -> Result<Command, VaultError> {
        let step = match self {
            Self::Adoption(chain) => TrustStep::Adopt { chain: chain.clone() },
            Self::Bootstrap(bootstrap) => {
                if let Some(step) = vault.first_key(state, member_names)? {
                    return Ok(Command::Secret { at, step });
                }
                let key = vault.cluster_key(state)?.ok_or(VaultError::DecryptionFailed)?;
                let Bootstrap { authority, server, admin, token } = &**bootstrap;
                TrustStep::Bootstrap {
                    authority: key.seal_ca(authority)?.into(),
                    server: server.clone(),
                    admin: admin.clone(),
                    token: token.clone(),
                }
            }
        };
        Ok(Command::Trust { at, step })
    }
}

/// Stores in the state the CA that the first server has made, or the certificate that a restored server has issued to itself.
#[tracing::instrument(name = "bootstrap", skip_all)]
pub(crate) async fn commit_identity(
    group: Arc<Group>,
    vault: Arc<SecretStore>,
    clock: Clock,
    data: PathBuf,
    unwritten: PendingIdentity,
) {
    /// The delay between retries.
    const RETRY_DELAY: Duration = Duration::from_millis(200);
    loop {
        if group.leader().wait_for(|leader| matches!(leader, Leader::Me(_))).await.is_err() {
            return;
        }
        let command = unwritten.command(&*group.state().await, &vault, &member_names(&group), clock.now());
        let command = match command {
            Ok(command) => command,
            Err(error) => {
                tracing::warn!(%error, "cannot bootstrap the CA: the cluster key is unusable");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        let is_last = matches!(command, Command::Trust { .. });
        match group.propose(command).await {
            Ok(Applied::Rejected(reason)) if is_last && !group.state().await.trust.is_empty() => {
                // An earlier run has stored it before it crashed.
                tracing::debug!(%reason, "the cluster already has a CA");
                break;
            }
            Ok(Applied::Rejected(reason)) => tracing::debug!(%reason, "cannot commit the cluster's CA yet"),
            Ok(_) if is_last => break,
            Ok(_) => continue,
            Err(error) => tracing::debug!(%error, "cannot commit the cluster's CA yet"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    if let Err(error) = fs::remove_file(Bootstrap::path(&data))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "{} contains the CA private key and is no longer needed; remove it", Bootstrap::path(&data).display());
    }
}
