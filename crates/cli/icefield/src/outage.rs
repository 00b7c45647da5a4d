use std::time::{Duration, Instant};

use crate::output;

/// The retry delay while no server is reachable.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The outage duration after which the user is warned. An election takes less.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// Tracks a cluster outage, for commands that retry until Ctrl-C.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    since: Option<Instant>,
    reported: bool,
}

impl Outage {
    /// Sleeps before the next retry. Returns true if the user should be warned now.
    pub(crate) async fn pause(&mut self) -> bool {
        let since = *self.since.get_or_insert_with(Instant::now);
        tokio::time::sleep(RETRY_DELAY).await;
        !self.reported && since.elapsed() > WARN_AFTER && !std::mem::replace(&mut self.reported, true)
    }

    /// Like [`Self::pause`], but prints the warning to stderr.
    pub(crate) async fn pause_and_warn(&mut self) {
        if self.pause().await {
            output::print_to_stderr("no server is reachable; retrying …\n");
        }
    }

    /// Marks the outage as over. Returns true if the user was warned.
    pub(crate) fn end(&mut self) -> bool {
        std::mem::take(self).reported
    }
}
