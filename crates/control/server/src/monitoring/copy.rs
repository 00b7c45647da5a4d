//! Anti-entropy for the metrics history: fetches missing blocks from the other servers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use data_encoding::BASE64;
use icefield_client::Client;
use icefield_metrics::history::{Interval, Points};

use super::now;
use crate::monitoring::Monitoring;

/// The number of rounds after which all blocks are compared, and not only the recent ones.
const FULL_SYNC_ROUNDS: u32 = 30;

/// Compacts the metrics history and fetches missing blocks from peer servers, until cancelled.
#[tracing::instrument(name = "history_replication", skip_all)]
pub(super) async fn run(monitoring: &Monitoring) {
    let mut until_full_sync = 0;
    loop {
        let every =
            monitoring.context.group.state().await.spec.as_ref().map(|spec| spec.telemetry().interval.duration());
        let step = Duration::from_secs(monitoring.step.load(Ordering::Relaxed).into());
        tokio::time::sleep(every.unwrap_or(step).min(Duration::from_secs(5))).await;
        // Raft needs what is left of the disk.
        if monitoring.context.group.full().is_some() {
            continue;
        }
        let time = now(&monitoring.context);
        if monitoring.history.with(move |history| history.compact(time)).await.is_none() {
            until_full_sync = 0;
            continue;
        }
        let mut is_complete = true;
        for info in monitoring
            .context
            .group
            .member_infos()
            .into_iter()
            .filter(|info| info.member.name != monitoring.context.group.name())
        {
            let other = Client::over(monitoring.context.http.clone(), [info.member.api]).retry_for(Duration::ZERO);
            is_complete &= copy_from(monitoring, &other, until_full_sync > 0).await.is_some();
        }
        until_full_sync = match until_full_sync {
            0 if is_complete => FULL_SYNC_ROUNDS,
            // A server that is back may have what nobody else has.
            0 => FULL_SYNC_ROUNDS / 6,
            rounds => rounds - 1,
        };
    }
}

async fn copy_from(monitoring: &Monitoring, other: &Client, only_recent: bool) -> Option<()> {
    let mut blocks = other.blocks(only_recent).await.ok()?.blocks;
    // The newest steps come first, because users look at them; then the fine blocks, which also give coarse points.
    blocks.sort_by_key(|(key, _)| (key >> 32, std::cmp::Reverse(*key)));
    let history = &monitoring.history;
    let lacking = history.with(move |history| {
        blocks
            .into_iter()
            .filter_map(|(key, times)| {
                history.lacks(key, &times).map(|lacks| lacks.then_some((key, times))).transpose()
            })
            .collect()
    });
    let lacking: Vec<(u64, Vec<Interval>)> = lacking.await?;
    for (key, times) in lacking {
        let mut after = String::new();
        loop {
            let page = other.block(key, &after).await.ok()?.chunks;
            let last = page.last().map(|(subject, _)| subject.clone());
            // Only the last page, which is empty, makes the block complete.
            let times = if last.is_none() { times.clone() } else { Vec::new() };
            let decode = |(subject, chunk): (String, String)| {
                Some((subject, Points::decode(&BASE64.decode(chunk.as_bytes()).ok()?)?))
            };
            history.with(move |history| history.add(key, page.into_iter().filter_map(decode), &times)).await?;
            match last {
                Some(last) if last > after && monitoring.context.group.full().is_none() => after = last,
                Some(_) => return None,
                None => break,
            }
        }
    }
    Some(())
}
