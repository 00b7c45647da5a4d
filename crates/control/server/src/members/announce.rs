use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use icefield_raft::{Group, Leader};

/// Tells the group that this server is reached at the URL `api`, if the group has another URL recorded.
///
/// `announce` sends the new URL to any of the given servers. It is needed because a former leader that changed its address receives no
/// messages there, and so never learns who the leader is.
#[tracing::instrument(name = "address_announcement", skip_all)]
pub async fn announce_address<F, E>(group: Arc<Group>, api: String, announce: impl Fn(Vec<String>) -> F)
where
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    /// The delay between retries.
    const RETRY_DELAY: Duration = Duration::from_secs(1);
    loop {
        let is_leader = matches!(*group.leader().borrow(), Leader::Me(_));
        let announced = match group.recorded_address() {
            Some((written, true)) if written == api => return,
            // The server has just joined and learns of the group soon.
            None => Ok(()),
            Some(_) if is_leader => group.relocate(group.name(), &api).await.map_err(|error| error.to_string()),
            // Needed even if this server has recorded the new URL itself, as a leader that the others did not hear: the
            // next leader looks for it at the old one.
            Some(_) => {
                let others = group.member_infos().into_iter().filter(|info| info.member.name != group.name());
                announce(others.map(|other| other.member.api).collect()).await.map_err(|error| error.to_string())
            }
        };
        if let Err(error) = announced {
            tracing::debug!(error, "cannot announce this server's address yet");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
