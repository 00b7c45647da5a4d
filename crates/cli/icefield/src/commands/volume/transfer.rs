use std::time::{Duration, Instant};

use clap::Args;
use console::Term;
use icefield_api::{CopyProgress, ReplicaState, VolumeMovePreview, VolumeOwner};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_spec::{Millis, Name};

use super::{full_owner, require_confirmation};
use crate::render::{LiveText, amount};
use crate::{connect, output};

/// The poll interval for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time that the replica may take to become healthy on the other node before this command stops watching.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The effective throughput of a gigabit link, in bytes per second.
const ASSUMED_RATE: u64 = 110 << 20;

/// The arguments of `icefield volume move`.
#[derive(Debug, Args)]
pub(super) struct MoveArgs {
    /// The replica (db/0) or the shared volume (shared:media)
    owner: VolumeOwner,
    /// The node that gets its volumes
    node: Name,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    /// Return immediately, without waiting for completion
    #[arg(long)]
    no_wait: bool,
}

pub(super) async fn run(client: &Client, arguments: &MoveArgs) -> Result<u8, CommandError> {
    let owner = &full_owner(client, &arguments.owner).await?;
    let node = &arguments.node;
    if moving_to(client, owner).await?.as_ref() != Some(node) {
        let preview = client.preview_volume_move(owner, node).await?;
        output::line(&describe(owner, node, &preview))?;
        if preview.runs && !arguments.yes {
            require_confirmation("Continue?")?;
        }
    }
    client.move_volumes(owner, node).await?;
    if arguments.no_wait {
        output::line("the move has started; check progress with `icefield volume list`")?;
        return Ok(0);
    }
    output::print_to_stderr(&format!("Ctrl-C does not stop the move; `icefield volume cancel {owner}` does\n"));
    let last_seen_running = watch(client, owner).await?;
    check_arrival(client, owner, node).await?;
    output::line(&format!("the volumes of {owner} are on {node}"))?;
    if owner.shared {
        return Ok(0);
    }
    let healthy = wait_until_healthy(client, owner).await?;
    output::line(&match healthy {
        true => format!("{owner} runs there; it was down for about {}", seconds(last_seen_running.elapsed())),
        false => format!("{owner} is not healthy yet; check `icefield status {}`", owner.service),
    })?;
    Ok(u8::from(!healthy))
}

/// Waits for the move of the volumes of `owner` to `node`, if they are not there yet.
pub(super) async fn wait_for_arrival(client: &Client, owner: &VolumeOwner, node: &Name) -> Result<(), CommandError> {
    watch(client, owner).await?;
    let volumes = client.volumes().await?.volumes;
    let is_elsewhere = volumes.iter().any(|one| one.owner == *owner && one.state.is_attached() && one.node != *node);
    if is_elsewhere { check_arrival(client, owner, node).await } else { Ok(()) }
}

async fn check_arrival(client: &Client, owner: &VolumeOwner, node: &Name) -> Result<(), CommandError> {
    let volumes = client.volumes().await?.volumes;
    let error = match volumes.iter().find(|volume| volume.owner == *owner && volume.state.is_attached()) {
        Some(now) if now.node == *node => return Ok(()),
        Some(now) => format!("the volumes of {owner} stay on {}", now.node),
        None => format!("{owner} no longer has these volumes"),
    };
    Err(CommandError::new(error).hint("see `icefield events` for the reason"))
}

/// Returns the node that the volumes of `owner` are moving to.
async fn moving_to(client: &Client, owner: &VolumeOwner) -> Result<Option<Name>, ClientError> {
    let volumes = client.volumes().await?.volumes;
    Ok(volumes.into_iter().filter(|volume| volume.owner == *owner).find_map(|volume| Some(volume.moving?.to)))
}

fn describe(owner: &VolumeOwner, node: &Name, preview: &VolumeMovePreview) -> String {
    let VolumeMovePreview { from, size, free, runs, sharing, .. } = preview;
    let sizes = format!("{} to copy from {from} to {node}, which has {} free", amount(*size), amount(*free));
    if !runs {
        return sizes;
    }
    let time = Duration::from_secs(size.get() / ASSUMED_RATE + 1);
    let users: Vec<&str> = sharing.iter().map(|user| user.as_str()).collect();
    let stopped = if users.is_empty() { owner.to_string() } else { users.join(", ") };
    format!(
        "{sizes}\nthe copy takes about {} at 1 Gbit/s; {stopped} will be stopped only for the last changes",
        seconds(time)
    )
}

/// Shows the progress of a move until it is over. Returns the last time when it was seen before its cutover.
async fn watch(client: &Client, owner: &VolumeOwner) -> Result<Instant, CommandError> {
    let mut live = LiveText::new(Term::stderr());
    let mut first = None;
    let mut last_seen_running = Instant::now();
    loop {
        let volumes = match client.volumes().await {
            Err(error) if error.is_transient() => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            volumes => volumes?.volumes,
        };
        let moves = volumes.into_iter().filter(|volume| volume.owner == *owner).filter_map(|volume| volume.moving);
        // The largest volume that has not caught up decides how long it takes.
        let Some(moving) = moves.max_by_key(|moving| moving.progress.map(|progress| progress.total)) else {
            return live.show("").map(|()| last_seen_running);
        };
        if moving.cutover.is_none() {
            last_seen_running = Instant::now();
        }
        if live.is_live() {
            let text = match moving.progress {
                None if moving.cutover.is_some() => format!("stopping {owner} to copy the last changes"),
                None if let Some(reason) = &moving.waits_for => reason.to_string(),
                None => format!("copying while {owner} runs"),
                Some(now) => {
                    let (start, before) = *first.get_or_insert((Instant::now(), now));
                    progress(now, start.elapsed(), before)
                }
            };
            live.show(&text)?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Formats the progress, with the rate between the samples `before` and `now`, which are `passed` apart.
fn progress(now: CopyProgress, passed: Duration, before: CopyProgress) -> String {
    let text = format!("{} of {} copied", amount(now.copied), amount(now.total));
    let rate = now.copied.get().saturating_sub(before.copied.get()) * 1_000 / passed.as_millis().max(1) as u64;
    if rate == 0 {
        return text;
    }
    let left = now.total.get().saturating_sub(now.copied.get()) / rate;
    let rate = amount(icefield_spec::Bytes::new(rate));
    format!("{text}, {rate}/s, {} left", seconds(Duration::from_secs(left + 1)))
}

/// Returns true if the replica becomes healthy in time.
async fn wait_until_healthy(client: &Client, owner: &VolumeOwner) -> Result<bool, CommandError> {
    let begin = Instant::now();
    while begin.elapsed() < START_TIMEOUT {
        match client.status(None, connect::NO_WAIT).await {
            Err(error) if !error.is_transient() => return Err(error.into()),
            Ok(status) => {
                let service = status.services.iter().find(|service| service.name == owner.service);
                let replicas = service.into_iter().flat_map(|service| &service.replicas);
                let mut own = replicas.filter(|replica| Some(replica.index) == owner.index);
                if own.any(|replica| replica.state == ReplicaState::Healthy) {
                    return Ok(true);
                }
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

fn seconds(time: Duration) -> Millis {
    Millis::new(time.as_secs().max(1) * 1_000)
}

#[cfg(test)]
mod tests {
    use icefield_spec::Bytes;

    use super::*;

    #[test]
    fn progress_shows_rate_and_remaining_time() {
        let at = |copied| CopyProgress { copied: Bytes::new(copied), total: Bytes::new(10 << 30) };
        assert_eq!(progress(at(1 << 30), Duration::ZERO, at(1 << 30)), "1GiB of 10GiB copied");
        let later = progress(at(3 << 30), Duration::from_secs(20), at(1 << 30));
        assert_eq!(later, "3GiB of 10GiB copied, 102.4MiB/s, 71s left");
    }
}
