use std::fmt;

use icefield_api::EventKind;

use super::declaration::NODES;
use super::shop::Shop;
use super::{nodes, servers, services};
use crate::Failure;
use crate::random::Random;

/// Something that an operator does or that happens to their machines. Afterwards there are again three servers and five
/// nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Deploy,
    Scale(u32),
    DeployBroken,
    UndoAndRetry,
    RotateSecret,
    RotateAuthority,
    BackUpAndRestore,
    Drain(&'static str),
    UpgradeAgent(&'static str),
    KillNode(&'static str),
    Reboot(&'static str),
    CutNode(&'static str),
    FillDisk,
    RemoveNode(&'static str),
    UpgradeServers,
    KillServer(ServerRole),
    CutServer(ServerRole),
    MoveServer(ServerRole),
    ReplaceServer(ServerRole),
    AddAndRemoveServer,
}

/// A server, chosen by its present role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerRole {
    Leader,
    Follower,
}

impl Operation {
    /// The operations of the short day. They cover most of docs/operations.md.
    pub(super) const SHORT: [Self; 12] = [
        Self::Deploy,
        Self::RotateSecret,
        // With five replicas, each node has one of the website during the following operations.
        Self::Scale(5),
        Self::UpgradeAgent(NODES[0]),
        Self::Drain(NODES[1]),
        Self::ReplaceServer(ServerRole::Leader),
        Self::Reboot(NODES[2]),
        Self::UpgradeServers,
        Self::MoveServer(ServerRole::Leader),
        Self::BackUpAndRestore,
        Self::RemoveNode(NODES[3]),
        Self::RotateAuthority,
    ];

    /// The upgrade of a whole cluster, in the order of docs/operations.md.
    pub(super) const UPGRADE: [Self; 6] = [
        Self::UpgradeServers,
        Self::UpgradeAgent(NODES[0]),
        Self::UpgradeAgent(NODES[1]),
        Self::UpgradeAgent(NODES[2]),
        Self::UpgradeAgent(NODES[3]),
        Self::UpgradeAgent(NODES[4]),
    ];

    /// Draws a random operation.
    pub(super) fn draw(random: &mut Random) -> Self {
        let node = *random.one_of(&NODES);
        // The first node is never removed, because its volume would be lost.
        let expendable = *random.one_of(&NODES[1..]);
        let role = *random.one_of(&[ServerRole::Leader, ServerRole::Follower]);
        let replicas = 2 + random.below(4) as u32;
        *random.one_of(&[
            Self::Deploy,
            Self::Scale(replicas),
            Self::DeployBroken,
            Self::UndoAndRetry,
            Self::RotateSecret,
            Self::RotateAuthority,
            Self::BackUpAndRestore,
            Self::Drain(node),
            Self::UpgradeAgent(node),
            Self::KillNode(node),
            Self::Reboot(node),
            Self::CutNode(node),
            Self::FillDisk,
            Self::RemoveNode(expendable),
            Self::UpgradeServers,
            Self::KillServer(role),
            Self::CutServer(role),
            Self::MoveServer(role),
            Self::ReplaceServer(role),
            Self::AddAndRemoveServer,
        ])
    }

    /// True if replicas end or become unreachable before the cluster can know. Calls to them fail until it has noticed.
    pub(super) fn may_fail_calls(self) -> bool {
        matches!(self, Self::KillNode(_) | Self::Reboot(_) | Self::CutNode(_))
    }

    /// Returns the kind and the beginning of the subject of an event that must report this operation. Backups and short
    /// absences of a server make no events.
    pub(super) fn event(self) -> Option<(EventKind, String)> {
        match self {
            Self::Deploy | Self::DeployBroken | Self::UndoAndRetry => Some((EventKind::Rollout, "service web".into())),
            // Scaling to the present number of replicas makes no event.
            Self::Scale(_) => None,
            Self::RotateSecret => Some((EventKind::Secret, "secret key".into())),
            Self::RotateAuthority => Some((EventKind::Trust, "authority".into())),
            Self::Drain(node)
            | Self::UpgradeAgent(node)
            | Self::KillNode(node)
            | Self::Reboot(node)
            | Self::CutNode(node)
            | Self::RemoveNode(node) => Some((EventKind::Node, format!("node {node}"))),
            Self::FillDisk => Some((EventKind::Node, format!("node {}", NODES[4]))),
            Self::ReplaceServer(_) | Self::AddAndRemoveServer => Some((EventKind::Trust, "server ".into())),
            Self::UpgradeServers
            | Self::CutServer(_)
            | Self::KillServer(ServerRole::Leader)
            | Self::MoveServer(ServerRole::Leader) => Some((EventKind::Leader, "server ".into())),
            Self::BackUpAndRestore
            | Self::KillServer(ServerRole::Follower)
            | Self::MoveServer(ServerRole::Follower) => None,
        }
    }

    /// Performs the operation.
    pub(super) fn perform(self, shop: &mut Shop) -> Result<(), Failure> {
        match self {
            Self::Deploy => services::deploy(shop),
            Self::Scale(replicas) => services::scale(shop, replicas),
            Self::DeployBroken => services::deploy_broken(shop),
            Self::UndoAndRetry => services::undo_and_retry(shop),
            Self::RotateSecret => shop.change_key(),
            Self::Drain(node) => nodes::drain(shop, node),
            Self::UpgradeAgent(node) => nodes::upgrade(shop, node),
            Self::KillNode(node) => nodes::kill(shop, node),
            Self::Reboot(node) => nodes::reboot(shop, node),
            Self::CutNode(node) => nodes::cut(shop, node),
            Self::FillDisk => nodes::fill_disk(shop),
            Self::RemoveNode(node) => nodes::remove(shop, node),
            Self::UpgradeServers => servers::upgrade(shop),
            Self::KillServer(role) => servers::kill(shop, role),
            Self::CutServer(role) => servers::cut(shop, role),
            Self::MoveServer(role) => servers::move_away(shop, role),
            Self::ReplaceServer(role) => servers::replace(shop, role),
            Self::AddAndRemoveServer => servers::add_and_remove(shop),
            Self::BackUpAndRestore => servers::back_up_and_restore(shop),
            Self::RotateAuthority => servers::rotate_authority(shop),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deploy => f.write_str("deploy a release"),
            Self::Scale(replicas) => write!(f, "scale to {replicas} replicas"),
            Self::DeployBroken => f.write_str("deploy a release that cannot run, then a good one"),
            Self::UndoAndRetry => f.write_str("deploy a release, undo it and retry it"),
            Self::RotateSecret => f.write_str("change a secret"),
            Self::Drain(node) => write!(f, "drain {node} and uncordon it"),
            Self::UpgradeAgent(node) => write!(f, "upgrade the agent of {node}"),
            Self::KillNode(node) => write!(f, "kill the agent of {node} and its replicas"),
            Self::Reboot(node) => write!(f, "cut the power of {node} and switch it on again"),
            Self::CutNode(node) => write!(f, "pull the cable of {node} for a while"),
            Self::FillDisk => f.write_str("fill the disk of a node and clear it"),
            Self::RemoveNode(node) => write!(f, "remove {node} and have it join again"),
            Self::UpgradeServers => f.write_str("upgrade the servers one by one"),
            Self::KillServer(role) => write!(f, "kill {role}"),
            Self::CutServer(role) => write!(f, "pull the cable of {role} for a while"),
            Self::MoveServer(role) => write!(f, "move {role} to another address"),
            Self::ReplaceServer(role) => write!(f, "lose {role} and replace it"),
            Self::AddAndRemoveServer => f.write_str("add a server and remove another"),
            Self::BackUpAndRestore => f.write_str("make a backup and restore it elsewhere"),
            Self::RotateAuthority => f.write_str("change the certificate authority"),
        }
    }
}

impl fmt::Display for ServerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "the leading server",
            Self::Follower => "a server that does not lead",
        })
    }
}
