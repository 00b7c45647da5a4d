use std::sync::Arc;

use icefield_cluster::access::{Caller, Credentials};
use icefield_cluster::state::TrustStep;
use icefield_cluster::{Command, State};

use super::sender::Sender;
use crate::http::app::App;

/// Pins the key of a machine that has just authenticated, if the state does not have it yet. That happens once for a machine that joined
/// before the cluster was restored.
pub(crate) fn record_key(app: &Arc<App>, state: &State, sender: &Sender) {
    let Credentials::Certificate { identity, key, .. } = &sender.presented else { return };
    // Machines that were replaced can still call the operations that are open to everyone. Their keys must not be
    // recorded.
    if !matches!(sender.caller, Caller::Node(_) | Caller::Server(_)) || !state.trust.lacks_key(identity) {
        return;
    }
    let step = TrustStep::Pin { identity: identity.clone(), key: *key };
    let command = Command::Trust { at: app.clock.now(), step };
    let app = Arc::clone(app);
    tokio::spawn(async move {
        if let Err(error) = app.group.propose(command).await {
            tracing::debug!(%error, "cannot pin a machine's key; retrying on its next request");
        }
    });
}
