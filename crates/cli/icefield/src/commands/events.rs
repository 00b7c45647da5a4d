use std::time::Duration;

use clap::{Args, Subcommand};
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::event_filter::EventFilter;
use crate::outage::Outage;
use crate::{connect, output, render};

/// Lists cluster events: changes, failures, moved replicas
///
/// Oldest first: applies, placements with their reasons, failures, lost and recovered nodes, and notes. The cluster retains the last
/// thousand events; successful runs of scheduled jobs are retained separately, so that they do not displace others. Example: `icefield
/// events web --since 2h`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct EventsArgs {
    #[command(subcommand)]
    command: Option<EventsCommand>,
    #[command(flatten)]
    filter: EventFilter,
    /// Keep showing new events until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Show only the last N events
    #[arg(short = 'n', long, value_name = "N")]
    last: Option<usize>,
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    stale: StaleArgs,
}

#[derive(Debug, Subcommand)]
enum EventsCommand {
    /// Adds an annotation to the event log
    Add {
        /// One line of at most 1 KiB
        text: String,
    },
}

/// The long-poll timeout.
const MAX_WAIT: Duration = Duration::from_secs(30);

pub(crate) fn run(cluster: &ClusterArgs, arguments: &EventsArgs) -> Result<u8, CommandError> {
    let client = connect::require_for_read(cluster, arguments.stale)?;
    connect::runtime()?.block_on(async {
        if let Some(EventsCommand::Add { text }) = &arguments.command {
            client.note(text).await?;
            return Ok(0);
        }
        let start = connect::now();
        let mut response = client.events(None, connect::NO_WAIT).await?;
        let mut seen = response.events.last().map_or(0, |event| event.number);
        response.events.retain(|event| arguments.filter.matches(event));
        if let Some(last) = arguments.last {
            response.events.drain(..response.events.len().saturating_sub(last));
        }
        if arguments.json.json && !arguments.follow {
            output::json(&response)?;
            return Ok(0);
        }
        if !arguments.json.json {
            connect::warn_if_stale(response.stale.as_ref());
        }
        // Earlier lines stay on the screen, so the columns can only become wider.
        let mut width = 16;
        let mut dated = false;
        loop {
            dated |= response.events.iter().any(|event| !render::is_same_day(event.at, start));
            width = response.events.iter().map(|event| event.subject.chars().count()).fold(width, usize::max);
            for event in &response.events {
                if arguments.json.json {
                    output::json_line(event)?;
                } else {
                    output::line(&render::event(event, width, dated))?;
                }
            }
            if !arguments.follow {
                return Ok(0);
            }
            let mut outage = Outage::default();
            response = loop {
                match client.events(Some(seen), MAX_WAIT).await {
                    Err(error) if error.is_transient() => outage.pause_and_warn().await,
                    response => break response?,
                }
            };
            seen = response.events.last().map_or(seen, |event| event.number);
            response.events.retain(|event| arguments.filter.matches(event));
        }
    })
}
