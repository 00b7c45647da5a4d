use icefield_api::VolumeOwner;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

/// The reason why a command on backups is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the message of each variant describes it and its fields")]
pub enum BackupRejection {
    #[error(
        "{owner} has no volume with a backup policy, or is an application and not one of its services; see `icefield backup list`"
    )]
    NoPolicy { owner: VolumeOwner },
    #[error("{owner} has no backups of these volumes; see `icefield backup list`")]
    NoBackups { owner: VolumeOwner },
    #[error("no backup or restore of {owner} is in progress")]
    NothingToCancel { owner: VolumeOwner },
    #[error("backups are paused, because the cluster was restored; `icefield status` shows how to continue")]
    Paused,
    #[error("{owner} is not declared with a local volume of its own; deploy it first, or see `icefield backup list`")]
    Undeclared { owner: VolumeOwner },
    #[error("{} is a daemon, so its volumes cannot be restored", .owner.service)]
    Daemon { owner: VolumeOwner },
    #[error(
        "the replicas of {service} hold the same data; `icefield backup restore {service}` restores all, and `icefield volume \
         release {owner}` lets this one start empty",
        service = .owner.service
    )]
    Replicated { owner: VolumeOwner },
    #[error("node {node} is lost, undeclared or has not joined; see `icefield status`")]
    NodeUnavailable { node: Name },
    #[error("no available node can run {owner}; declare one, or name one with --node to see why it does not fit")]
    NoNode { owner: VolumeOwner },
    #[error(
        "{owner} must stay on {node} with the volumes of its group; restore it there, and then use `icefield volume move`"
    )]
    InGroup { owner: VolumeOwner, node: Name },
    #[error("the cluster is recovering, and {owner} may still run on its data; run `icefield volume resume` first")]
    Recovering { owner: VolumeOwner },
    #[error("{owner} has too many orphaned volumes; delete some with `icefield volume remove`")]
    TooManyOrphans { owner: VolumeOwner },
}
