use icefield_api::{VolumeFault, VolumeOwner};
use icefield_plan::VolumeId;
use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};

/// The reason why a command on volumes is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the message of each variant describes it and its fields")]
pub enum VolumeRejection {
    #[error("{} is a daemon, so the volumes of {owner} cannot move", .owner.service)]
    Daemon { owner: VolumeOwner },
    #[error("{owner} has no local volumes; see `icefield volume list`")]
    NoVolumes { owner: VolumeOwner },
    #[error("{owner} is being restored; wait for that, or run `icefield backup cancel {owner}`")]
    Restoring { owner: VolumeOwner },
    #[error("{owner} has only shared volumes; name one instead, such as {shared}")]
    OnlyShared { owner: VolumeOwner, shared: VolumeOwner },
    #[error("only jobs use {owner}, and the volumes of jobs cannot move")]
    OnlyJobs { owner: VolumeOwner },
    #[error("the job {job} is using the volumes of {owner}; wait for its run to finish")]
    JobRuns { owner: VolumeOwner, job: ServiceName },
    #[error("{service} has no local volume {key:?}; see `icefield volume list`")]
    NoSuchKey { service: ServiceName, key: Name },
    #[error("{owner} runs on {node}; drain {node} first, or {}", stop_first(.owner))]
    InService { owner: VolumeOwner, node: Name },
    #[error("{owner} uses its volumes on {node}; only orphaned volumes can be removed")]
    InUse { owner: VolumeOwner, node: Name },
    #[error(
        "the volume of {owner} is missing on {node}, so this copy may be its last; restore or release that volume first"
    )]
    CurrentCopyMissing { owner: VolumeOwner, node: Name },
    #[error("{owner} has no such volumes on {node}; `icefield volume list` shows all")]
    NotThere { owner: VolumeOwner, node: Name },
    #[error("{owner} has several volumes {key:?} on {node}; choose one with --id: {}", list(.ids))]
    Ambiguous { owner: VolumeOwner, node: Name, key: Name, ids: Vec<VolumeId> },
    #[error(
        "{service} does not declare the volume {key:?}, and would start without it; deploy a file that does, or allow that with \
         `icefield volume detach {service} {key}`",
        service = .owner.service
    )]
    Undeclared { owner: VolumeOwner, key: Name },
    #[error(
        "{node} lacks the volume {key:?} of {owner}, which would start empty; `icefield volume detach {} {key}` allows that",
        .owner.service
    )]
    Incomplete { owner: VolumeOwner, node: Name, key: Name },
    #[error(
        "{newer} has a newer copy of the volumes of {owner} than {node}; --allow-outdated discards the newer writes"
    )]
    Outdated { owner: VolumeOwner, node: Name, newer: Name },
    #[error(
        "this copy of {owner} is older than those of the other replicas; --allow-outdated continues all of {} from it, without the \
         newer writes",
        .owner.service
    )]
    OlderLineage { owner: VolumeOwner },
    #[error(transparent)]
    Store(crate::state::StoreError),
    #[error("a volume of {owner} is unavailable on {node}: {fault}")]
    Faulty { owner: VolumeOwner, node: Name, fault: VolumeFault },
    #[error("{owner} has conflicting copies of its data; choose one first with `icefield volume use {owner} NODE`")]
    Contested { owner: VolumeOwner },
    #[error("{owner} is a job, and only the volumes of replicas such as db/0 can move")]
    OfJob { owner: VolumeOwner },
    #[error("the volumes of {owner} are moving to {to}; `icefield volume cancel {owner}` stops that")]
    Moving { owner: VolumeOwner, to: Name },
    #[error("the volumes of {owner} are already on {node}")]
    AlreadyThere { owner: VolumeOwner, node: Name },
    #[error("node {node} is not declared or has not joined; see `icefield node list`")]
    NoSuchNode { node: Name },
    #[error("node {node} is lost, so nothing can be copied from or to it")]
    NodeLost { node: Name },
    #[error("{node} has an older copy of the volumes of {owner}; `icefield volume remove {owner} {node}` deletes it")]
    CopyThere { owner: VolumeOwner, node: Name },
    #[error(
        "{node} has only the standby of {owner}; `icefield volume move {owner} {node}` switches over without a loss"
    )]
    NeedlessFailover { owner: VolumeOwner, node: Name },
    #[error("{owner} runs on other volumes now; {}", stop_first(.owner))]
    HasOthers { owner: VolumeOwner },
    #[error("the cluster is recovering from a restore; `icefield status` shows what must be resolved first")]
    Recovering,
    #[error("the cluster is not recovering from a restore")]
    NotRecovering,
}

fn stop_first(owner: &VolumeOwner) -> String {
    match owner.index {
        Some(_) => format!("stop it with `icefield service scale {} 0`", owner.service),
        None if owner.shared => "stop its users with `icefield service scale SERVICE 0`".into(),
        None => "wait for its run to finish".into(),
    }
}

fn list(ids: &[VolumeId]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
