use icefield_api::{CopyProgress, StandbyStatus, VolumeMoveStatus, VolumeState, VolumeStatus};
use icefield_cluster::state::ago;
use icefield_command::paint::style;
use icefield_spec::Timestamp;

use super::{Table, amount, time};

/// Renders the table of local volumes, one row per copy.
pub(crate) fn volumes(volumes: &[VolumeStatus]) -> String {
    if volumes.is_empty() {
        return "no replica has local volumes\n".into();
    }
    let mut table = Table::new(["OWNER", "VOLUME", "ID", "EPOCH", "NODE", "STATE"]);
    for volume in volumes {
        table.row([
            volume.owner.to_string(),
            volume.key.to_string(),
            volume.id.to_string(),
            volume.epoch.to_string(),
            volume.node.to_string(),
            volume.moving.as_ref().map_or_else(|| state(volume), moving),
        ]);
    }
    table.render()
}

/// Renders the table of standbys; nothing if there are none.
pub(crate) fn standbys(standbys: &[StandbyStatus], now: Timestamp) -> String {
    if standbys.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["OWNER", "STANDBY", "LAST COPY", "PAUSE", "MAX LOSS"]);
    for standby in standbys {
        let copy = match (standby.copied_at, standby.progress) {
            (Some(time), _) => ago(now, time),
            (None, Some(CopyProgress { copied, total })) => format!("{} of {} copied", amount(copied), amount(total)),
            (None, None) => style("none").yellow().to_string(),
        };
        table.row([
            standby.owner.to_string(),
            standby.node.as_ref().map_or_else(|| style("none").yellow().to_string(), ToString::to_string),
            copy,
            standby.pause.map(|pause| pause.to_string()).unwrap_or_default(),
            standby.max_loss.map_or_else(|| "none: failover is manual".into(), |loss| loss.to_string()),
        ]);
    }
    table.render()
}

fn moving(moving: &VolumeMoveStatus) -> String {
    match moving.progress {
        None if moving.cutover.is_some() => format!("moving to {}: stopped for the last changes", moving.to),
        None if let Some(reason) = &moving.waits_for => format!("moving to {}: {reason}", moving.to),
        None => format!("moving to {}", moving.to),
        Some(CopyProgress { copied, total }) => {
            format!("moving to {}: {} of {} copied", moving.to, amount(copied), amount(total))
        }
    }
}

fn state(volume: &VolumeStatus) -> String {
    let state = match volume.state {
        VolumeState::Used => "used".into(),
        VolumeState::Waiting => "attached, not in use".into(),
        VolumeState::Orphaned { since, reason } => format!("orphaned on {}: {reason}", time(since, "%Y-%m-%d %H:%M")),
        VolumeState::Removing => "being removed".into(),
    };
    match &volume.fault {
        Some(fault) => format!("{state}; {fault}"),
        None => state,
    }
}
