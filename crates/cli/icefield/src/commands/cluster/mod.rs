//! The `icefield cluster` subcommands.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod history;
pub(crate) mod member;
pub(crate) mod metrics;
mod new_file;
mod promote;
pub(crate) mod rebalance;
#[cfg(feature = "linux")]
pub(crate) mod recover;
pub(crate) mod recovery_key;
#[cfg(feature = "linux")]
pub(crate) mod restore;
#[cfg(feature = "linux")]
pub(crate) mod security;
mod silence;
mod upgrade;

use clap::{Args, Subcommand};
use icefield_command::CommandError;

use crate::args::ClusterArgs;
use crate::platform::Delegation;

/// Administers the cluster: members, upgrades, backups, audit
#[derive(Debug, Args)]
pub(crate) struct ClusterAdminArgs {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    History(history::HistoryArgs),
    Member(member::MemberArgs),
    Upgrade(upgrade::UpgradeArgs),
    Rebalance(rebalance::RebalanceArgs),
    Metrics(metrics::MetricsArgs),
    Silence(silence::SilenceArgs),
    Audit(audit::AuditArgs),
    #[cfg(feature = "linux")]
    Security(security::SecurityArgs),
    Backup(backup::BackupArgs),
    RecoveryKey(recovery_key::RecoveryKeyArgs),
    #[cfg(feature = "linux")]
    Restore(restore::RestoreArgs),
    Promote(promote::PromoteClusterArgs),
    #[cfg(feature = "linux")]
    Recover(recover::RecoverArgs),
}

impl ClusterAdminArgs {
    pub(crate) fn delegation(&self) -> Delegation<'_> {
        match &self.command {
            ClusterCommand::Rebalance(arguments) => arguments.delegation(),
            _ => None,
        }
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ClusterAdminArgs) -> Result<u8, CommandError> {
    match &arguments.command {
        ClusterCommand::History(arguments) => history::run(cluster, arguments),
        ClusterCommand::Member(arguments) => member::run(cluster, arguments),
        ClusterCommand::Upgrade(arguments) => upgrade::run(cluster, arguments),
        ClusterCommand::Rebalance(arguments) => rebalance::run(cluster, arguments),
        ClusterCommand::Metrics(arguments) => metrics::run(cluster, arguments),
        ClusterCommand::Silence(arguments) => silence::run(cluster, arguments),
        ClusterCommand::Audit(arguments) => audit::run(cluster, arguments),
        #[cfg(feature = "linux")]
        ClusterCommand::Security(arguments) => security::run(cluster, arguments),
        ClusterCommand::Backup(arguments) => backup::run(cluster, arguments),
        ClusterCommand::RecoveryKey(arguments) => recovery_key::run(cluster, arguments),
        #[cfg(feature = "linux")]
        ClusterCommand::Restore(arguments) => restore::run(arguments),
        ClusterCommand::Promote(arguments) => promote::run(cluster, arguments),
        #[cfg(feature = "linux")]
        ClusterCommand::Recover(arguments) => recover::run(arguments),
    }
}
