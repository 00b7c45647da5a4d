//! `icefield status --watch`.

use std::time::Duration;

use console::Term;
use icefield_command::CommandError;
use icefield_command::paint::style;

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::outage::Outage;
use crate::render::LiveText;
use crate::{connect, output, render};

/// The long-poll timeout.
const MAX_WAIT: Duration = Duration::from_secs(30);

pub(super) fn run(cluster: &ClusterArgs, json: JsonArgs, stale: StaleArgs) -> Result<u8, CommandError> {
    let client = connect::require_for_read(cluster, stale)?;
    connect::runtime()?.block_on(async {
        let mut live = LiveText::new(Term::stdout());
        let mut seen = None;
        let mut shown = String::new();
        let mut outage = Outage::default();
        loop {
            let status = match client.status(seen, MAX_WAIT).await {
                Err(error) if seen.is_some() && error.is_transient() => {
                    if json.json {
                        outage.pause_and_warn().await;
                    } else if outage.pause().await {
                        let notice = style("no server is reachable; showing the last known status").red();
                        live.show(&format!("{notice}\n{shown}"))?;
                    }
                    continue;
                }
                status => status?,
            };
            if !outage.end() && seen == Some(status.index) {
                continue;
            }
            seen = Some(status.index);
            if json.json {
                output::json_line(&status)?;
            } else {
                shown = render::status(&status, live.rows().saturating_sub(1));
                live.show(&shown)?;
            }
        }
    })
}
