use std::time::{Duration, Instant};

use crate::output;

/// The pause before the next request if no server answered.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The silence after which people are told. An election takes less.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// A time without a response from the cluster, for commands that run until Ctrl-C: they wait for it, and say so.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    since: Option<Instant>,
    reported: bool,
}

impl Outage {
    /// Waits a moment before the next request. Returns true if people are to be told now that no server answers.
    pub(crate) async fn pause(&mut self) -> bool {
        let since = *self.since.get_or_insert_with(Instant::now);
        tokio::time::sleep(RETRY_DELAY).await;
        !self.reported && since.elapsed() > WARN_AFTER && !std::mem::replace(&mut self.reported, true)
    }

    /// Waits like [`Self::pause`], and tells people on standard error.
    pub(crate) async fn pause_and_warn(&mut self) {
        if self.pause().await {
            output::print_to_stderr("no server is reachable; retrying …\n");
        }
    }

    /// Ends the outage. Returns true if people were told of it.
    pub(crate) fn end(&mut self) -> bool {
        std::mem::take(self).reported
    }
}
