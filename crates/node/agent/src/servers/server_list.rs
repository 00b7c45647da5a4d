use std::time::Duration;

use icefield_backoff::Backoff;
use icefield_client::Keyring;
use icefield_spec::Revision;
use tokio::sync::watch;

use super::Servers;

/// The mean refresh interval in a small fleet.
const INTERVAL: Duration = Duration::from_secs(600);
/// The maximum initial jitter, so that agents do not all refresh at once after a change. It is short, because the next change may follow
/// soon.
const INITIAL_JITTER: Duration = Duration::from_secs(4);

/// Keeps the lists of current and removed servers up to date, until cancelled. It polls all servers periodically, and soon after
/// `announced` reports an unknown revision of the list. It polls all of them because this agent may be connected to a removed server, which
/// would not report its own removal. `configured` are the URLs that the user gave.
pub(crate) async fn refresh_server_list(
    keyring: Keyring,
    configured: Vec<String>,
    servers: Servers,
    mut announced: watch::Receiver<Option<Revision>>,
) {
    let mut retries = 0;
    loop {
        let part = icefield_backoff::random_fraction();
        let delay = Backoff::new(INITIAL_JITTER, INTERVAL).exact_delay(retries);
        let is_known =
            announced.borrow_and_update().is_none_or(|announced| announced == Revision::of(&keyring.content().servers));
        if is_known {
            retries = 0;
            tokio::select! {
                changed = announced.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                () = tokio::time::sleep(servers.scale_interval(INTERVAL).mul_f64(0.5 + part)) => {}
            }
        } else {
            tokio::select! {
                // A new change resets the backoff.
                Ok(()) = announced.changed() => {
                    retries = 0;
                    continue;
                }
                () = tokio::time::sleep(servers.scale_interval(delay).mul_f64(part)) => retries += 1,
            }
        }
        match keyring.discover(&configured).await {
            Ok(_) => servers.set_urls(keyring.content().urls(&configured)),
            Err(error) => {
                tracing::warn!(%error, "this node does not trust most of the servers; it may have to join again");
            }
        }
    }
}
