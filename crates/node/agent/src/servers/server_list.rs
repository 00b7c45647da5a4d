use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use icefield_client::Keyring;
use icefield_spec::Revision;
use tokio::sync::watch;

use super::Servers;

/// The average time between two updates of the list, in a small fleet.
const INTERVAL: Duration = Duration::from_secs(600);
/// The upper bound of the first random pause, which keeps agents that hear of a change together from asking together. It is short,
/// because the next change may come soon.
const INITIAL_JITTER: Duration = Duration::from_secs(4);

/// Keeps the lists of the cluster's servers and of removed servers up to date, until it is cancelled. It asks all servers from time
/// to time, and also soon after `announced` names a revision of the list that is not the known one. It asks all of them because a
/// removed server, which this agent may report to, would not tell of its own removal. `configured` are the URLs that the user gave.
pub(crate) async fn refresh_server_list(
    keyring: Keyring,
    configured: Vec<String>,
    servers: Servers,
    mut announced: watch::Receiver<Option<Revision>>,
) {
    let mut pause = INITIAL_JITTER;
    loop {
        let part = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
        let is_known =
            announced.borrow_and_update().is_none_or(|announced| announced == Revision::of(&keyring.content().servers));
        if is_known {
            pause = INITIAL_JITTER;
            tokio::select! {
                changed = announced.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                () = tokio::time::sleep(servers.scale_interval(INTERVAL).mul_f64(0.5 + part)) => {}
            }
        } else {
            tokio::select! {
                // This is another change, so the long pauses for the previous one do not apply.
                Ok(()) = announced.changed() => {
                    pause = INITIAL_JITTER;
                    continue;
                }
                () = tokio::time::sleep(servers.scale_interval(pause).mul_f64(part)) => pause = (pause * 2).min(INTERVAL),
            }
        }
        match keyring.survey(&configured).await {
            Ok(_) => servers.set_urls(keyring.content().urls(&configured)),
            Err(error) => {
                tracing::warn!(%error, "this node does not trust most of the servers; it may have to join again");
            }
        }
    }
}
