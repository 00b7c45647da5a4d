use std::sync::Arc;
use std::time::Duration;

use icefield_client::Client;
use icefield_pki::Identity;
use icefield_raft::Group;

/// Presents this server's certificate to the leader until its key is pinned in the state. `client` authenticates as `identity`.
///
/// The state lacks the key after a restore. Nodes need nothing like this, because every heartbeat shows their certificate.
#[tracing::instrument(name = "key_pinning", skip_all)]
pub(crate) async fn pin_key(group: Arc<Group>, identity: Identity, client: Client) {
    /// The delay between retries.
    const RETRY_DELAY: Duration = Duration::from_secs(1);
    let mut changes = group.changes();
    loop {
        changes.borrow_and_update();
        let (has_ca, lacks_key) = {
            let trust = &group.state().await.trust;
            (!trust.is_empty(), trust.lacks_key(&identity))
        };
        if lacks_key {
            if let Err(error) = client.trust().await {
                tracing::debug!(%error, "the leader has not pinned this server's key yet");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        } else if has_ca || changes.changed().await.is_err() {
            return;
        }
    }
}
