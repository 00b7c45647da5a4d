use std::path::PathBuf;
use std::{fs, io};

use icefield_api::Condition;
use icefield_cluster::Command;
use icefield_spec::Revision;
use tokio::task::spawn_blocking;

use crate::monitoring::Monitoring;

/// The record of the alerts that each receiver considers firing, so that they are resolved even after an election or a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AlertLedger {
    /// In the cluster's state, for the leader's alerts.
    Replicated,
    /// In this server's data directory, for alerts that are sent without a quorum.
    Local,
}

impl AlertLedger {
    /// Returns what was last recorded for the receiver with this hash; nothing if the record cannot be read.
    pub(super) async fn read(self, monitoring: &Monitoring, receiver: Revision) -> Vec<Condition> {
        let known = match self {
            Self::Replicated => {
                monitoring.context.group.state().await.notified.get(&receiver).map(|known| known.to_vec())
            }
            Self::Local => {
                let file = file(monitoring, receiver);
                spawn_blocking(move || serde_json::from_slice(&fs::read(file).ok()?).ok()).await.ok().flatten()
            }
        };
        known.unwrap_or_default()
    }

    /// Records a delivery.
    pub(super) async fn write(self, monitoring: &Monitoring, receiver: Revision, firing: Vec<Condition>) {
        match self {
            // If this fails, the next leader repeats the notification.
            Self::Replicated => drop(monitoring.context.group.propose(Command::Notified { receiver, firing }).await),
            Self::Local => {
                let file = file(monitoring, receiver);
                let write =
                    move || -> io::Result<()> { icefield_fs::write_private(&file, &serde_json::to_vec(&firing)?) };
                if let Ok(Err(error)) = spawn_blocking(write).await {
                    tracing::warn!(%error, "cannot record an alert, so it will not be resolved if this server restarts");
                }
            }
        }
    }
}

fn file(monitoring: &Monitoring, receiver: Revision) -> PathBuf {
    monitoring.context.data.join(format!("alerts-sent-{receiver}.json"))
}
