use clap::Args;
use icefield_api::operations::GetReleases;
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs, StackArgs, StaleArgs};
use crate::{connect, output, render};

/// Lists what was applied, when and by whom, newest first
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    part: StackArgs,
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    stale: StaleArgs,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &HistoryArgs) -> Result<u8, CommandError> {
    let client = connect::require_for_read(cluster, arguments.stale)?;
    let runtime = connect::runtime()?;
    let mut history = runtime.block_on(client.history())?;
    let part = arguments.part.stack.as_ref();
    history.entries.retain(|entry| entry.stack.as_ref() == part);
    let mut releases = Vec::new();
    if let Some(name) = part {
        releases = runtime.block_on(client.call(GetReleases, [name], &()))?.releases;
        if releases.is_empty() {
            return Err(
                CommandError::new(format!("stack {name} not found")).hint("list stacks with `icefield stack list`")
            );
        }
        // The cluster-wide history is shared by all teams, so it may have dropped some of this stack's versions.
        history.kept = releases.iter().map(|release| release.entry.version).collect();
        history.entries.retain(|entry| !history.kept.contains(&entry.version));
        history.entries.extend(releases.iter().map(|release| release.entry.clone()));
        history.entries.sort_by_key(|entry| std::cmp::Reverse(entry.version));
    }
    if arguments.json.json {
        output::json(&history)?;
    } else {
        output::print(&render::history(&history, &releases))?;
        connect::warn_if_stale(history.stale.as_ref());
    }
    Ok(0)
}
