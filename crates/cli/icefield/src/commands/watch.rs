use std::time::Duration;

use icefield_command::paint::{style};
use icefield_command::{CommandError};
use clap::{Args};
use console::{Term};

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::outage::{Outage};
use crate::render::{LiveText};
use crate::{connect, output, render};

/// Shows the status, and redraws it after every change
///
/// Ctrl-C ends it. With --json, it prints a line for each change.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    stale: StaleArgs,
}

/// The longest time that a request waits for a change.
const MAX_WAIT: Duration = Duration::from_secs(30);

pub(crate) fn run(cluster: &ClusterArgs, arguments: &WatchArgs) -> Result<u8, CommandError> {
    let client = connect::require_to_read(cluster, arguments.stale)?;
    connect::runtime()?.block_on(async {
        let mut live = LiveText::new(Term::stdout());
        let mut seen = None;
        let mut shown = String::new();
        let mut outage = Outage::default();
        loop {
            let status = match client.status(seen, MAX_WAIT).await {
                Err(error) if seen.is_some() && error.is_passing() => {
                    if arguments.json.json {
                        outage.pause_aloud().await;
                    } else if outage.pause().await {
                        let notice = style("no server answers; this is what was known last").red();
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
            if arguments.json.json {
                output::json_line(&status)?;
            } else {
                shown = render::status(&status, live.rows().saturating_sub(1));
                live.show(&shown)?;
            }
        }
    })
}
