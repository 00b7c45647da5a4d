use std::time::{Duration, Instant};

use console::Term;
use icefield_api::{Backups, VolumeOwner};
use icefield_client::Client;
use icefield_command::CommandError;

use super::backups_of;
use crate::outage::Outage;
use crate::render::LiveText;

/// The time between two requests for progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The minimum time between two reports if stderr is not a terminal, where each one stays.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// Progress on stderr. It is erased from a terminal when dropped.
pub(super) struct ProgressText {
    live: LiveText,
    shown_at: Option<Instant>,
}

impl ProgressText {
    pub(super) fn new() -> Self {
        Self { live: LiveText::new(Term::stderr()), shown_at: None }
    }

    pub(super) fn show(&mut self, text: &str) -> Result<(), CommandError> {
        if self.live.is_live() || self.shown_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.live.show(text)?;
            self.shown_at = Some(Instant::now());
        }
        Ok(())
    }
}

impl Drop for ProgressText {
    fn drop(&mut self) {
        let _ = self.live.show("");
    }
}

/// Returns the backups of `owner` after [`POLL_INTERVAL`]. Tasks outlive their leader, so this waits out an outage of the servers.
pub(super) async fn poll(client: &Client, owner: &VolumeOwner) -> Result<Backups, CommandError> {
    tokio::time::sleep(POLL_INTERVAL).await;
    let mut outage = Outage::default();
    loop {
        match backups_of(client, owner).await {
            Err(error) if error.is_transient() => outage.pause_and_warn().await,
            backups => return Ok(backups?),
        }
    }
}
