use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_api::{RenewRequest, TrustRevisions};
use icefield_backoff::Backoff;
use icefield_pki::{Chain, Credential, Identity, KeyPair, PeerPolicy, PkiError, SigningRequest};
use icefield_spec::{Revision, Timestamp};
use tokio::sync::watch;

use super::due::{KeyringTask, LastExchange, due};
use super::{IdentityDirectory, Keyring, KeyringContent};
use crate::Client;

/// Keeps a machine's certificate and bundle up to date: renews the certificate in time, follows rotations of the
/// CA, and reports to the cluster which bundle the machine has.
#[derive(Debug)]
pub struct CertRenewer {
    /// The keyring to keep up to date.
    pub keyring: Keyring,
    /// The directory where the keyring is persisted.
    pub directory: IdentityDirectory,
    /// A client that authenticates as this machine.
    pub client: Client,
    /// The cluster's announcements of its trust settings.
    pub trust_revisions: watch::Receiver<Option<TrustRevisions>>,
}

/// The error of a failed renewal.
type RenewalError = Box<dyn std::error::Error + Send + Sync>;

impl CertRenewer {
    /// The interval for checking whether a renewal is due.
    const CHECK_INTERVAL: Duration = Duration::from_secs(60);
    /// The minimum and maximum backoff.
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));

    /// Like [`Self::run`], but begins only after `delay`, unless the machine needs something from the cluster earlier.
    pub async fn run_after(mut self, delay: impl Future<Output = ()>) {
        let content = self.keyring.content();
        let revoked = &content.policy.revoked;
        let own = LastExchange {
            bundle: content.bundle.revision(),
            revoked: (!revoked.is_empty()).then(|| revoked.revision()),
        };
        let is_urgent = |trust_revisions: &Option<TrustRevisions>| {
            due(&content, Some(own), trust_revisions.as_ref(), now(), 0.0) != KeyringTask::Nothing
        };
        tokio::select! {
            () = delay => {}
            () = async { drop(self.trust_revisions.wait_for(is_urgent).await) } => {}
        }
        self.run().await;
    }

    /// Runs until cancelled, or until the sender of `trust_revisions` is dropped.
    pub async fn run(mut self) {
        let jitter = icefield_backoff::random_fraction();
        let mut reported = None;
        let mut retries = 0;
        loop {
            let trust_revisions = *self.trust_revisions.borrow_and_update();
            match due(&self.keyring.content(), reported, trust_revisions.as_ref(), now(), jitter) {
                KeyringTask::Nothing => {
                    tokio::select! {
                        changed = self.trust_revisions.changed() => if changed.is_err() { return },
                        () = tokio::time::sleep(Self::CHECK_INTERVAL) => {}
                    }
                    continue;
                }
                todo => match self.exchange(todo == KeyringTask::Renew).await {
                    Ok(bundle) => {
                        let revoked = trust_revisions.and_then(|trust_revisions| trust_revisions.revoked);
                        reported = bundle.map(|bundle| LastExchange { bundle, revoked });
                        retries = 0;
                        continue;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot renew the certificate or refresh the trust bundle; retrying");
                    }
                },
            }
            tokio::time::sleep(Self::BACKOFF.delay(retries)).await;
            retries += 1;
        }
    }

    /// Reports this machine's bundle, and stores the bundle and certificate from the response. Returns the bundle that
    /// was reported; `None` after a renewal, because a new report must then show that the new certificate works.
    async fn exchange(&self, renew: bool) -> Result<Option<Revision>, RenewalError> {
        let content = self.keyring.content();
        let next = if renew { NextKey::of(&content)? } else { None };
        let request = next.as_ref().map(NextKey::request).transpose()?;
        let reported = content.bundle.revision();
        let response = self.client.renew(&RenewRequest { bundle: reported, request }).await?;
        let credential = match (response.chain, next) {
            (Some(chain), Some(next)) => {
                tracing::info!(identity = %chain.identity(), "the certificate was renewed");
                Some(next.with(chain)?)
            }
            _ => content.credential.clone(),
        };
        // A server takes the list from the state, which may have given it a newer one meanwhile.
        let is_server = matches!(content.credential.as_ref().map(Credential::identity), Some(Identity::Server(_)));
        let revoked = if is_server { content.policy.revoked.clone() } else { response.revoked };
        if renew || response.bundle != content.bundle || revoked != content.policy.revoked {
            let policy = PeerPolicy { revoked, ..content.policy };
            let content = KeyringContent { bundle: response.bundle, credential, policy, servers: content.servers };
            // It is written to the disk first, because it would be lost at the next start otherwise.
            self.directory.save(&content)?;
            self.keyring.update(|now| {
                now.bundle = content.bundle;
                now.credential = content.credential;
                if !is_server {
                    now.policy.revoked = content.policy.revoked;
                }
            });
        }
        Ok((!renew).then_some(reported))
    }
}

/// The key of a machine's next certificate.
enum NextKey {
    /// A node gets a new key each time, so that a copy of its old identity soon becomes worthless.
    New(Box<KeyPair>),
    /// A server keeps its key as long as it is a member. Another server that was off for a while knows only the old
    /// keys, and must recognise the leader before it can learn anything newer.
    Same(Box<Credential>),
}

impl NextKey {
    fn of(content: &KeyringContent) -> Result<Option<Self>, PkiError> {
        let Some(credential) = &content.credential else { return Ok(None) };
        Ok(Some(match credential.identity() {
            Identity::Node(_) => Self::New(Box::new(KeyPair::generate()?)),
            Identity::Server(_) => Self::Same(Box::new(credential.clone())),
        }))
    }

    fn request(&self) -> Result<SigningRequest, PkiError> {
        match self {
            Self::New(key) => key.request(),
            Self::Same(credential) => credential.request(),
        }
    }

    fn with(self, chain: Chain) -> Result<Credential, PkiError> {
        match self {
            Self::New(key) => Credential::new(chain, *key),
            Self::Same(credential) => credential.renewed(chain),
        }
    }
}

/// Returns the current wall-clock time.
fn now() -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::EPOCH + now.into()
}
