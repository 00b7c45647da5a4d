use std::path::PathBuf;

use clap::{Args, Subcommand};
use icefield_api::SCHEMA;
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs};
use crate::contexts::Contexts;
use crate::hardening::{ClusterFacts, Daemon, Finding, Outcome};
use crate::{connect, hardening, output, render};

/// Checks this machine and the cluster for insecure settings
#[derive(Debug, Args)]
pub(crate) struct SecurityArgs {
    #[command(subcommand)]
    command: SecurityCommand,
}

#[derive(Debug, Subcommand)]
enum SecurityCommand {
    /// Runs the hardening checklist
    ///
    /// Checks this machine's files and processes (run it as root on each server and node), and the cluster if you are logged in as an
    /// admin. Changes nothing. Exits with 1 if any check fails, else with 0.
    #[command(verbatim_doc_comment)]
    Check {
        /// Also check this data directory of a server or an agent that is not running; may be repeated
        #[arg(long, value_name = "DIR")]
        data: Vec<PathBuf>,
        #[command(flatten)]
        json: JsonArgs,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &SecurityArgs) -> Result<u8, CommandError> {
    let SecurityCommand::Check { data, json } = &arguments.command;
    let (programs, hidden) = Daemon::running().map_err(|error| CommandError::caused_by("cannot read /proc", &error))?;
    let login = Contexts::path().ok();
    let mut findings = hardening::check_files(&programs, data, login.as_deref());
    findings.extend(hardening::check_tools(&programs));
    findings.extend(hardening::Exposure::read(&programs).iter().flat_map(hardening::Exposure::check));
    findings.extend(cluster_findings(cluster));
    if json.json {
        output::json(&serde_json::json!({ "schema": SCHEMA, "findings": findings }))?;
    } else {
        output::print(&render::hardening(&findings))?;
        if hidden > 0 {
            output::print_to_stderr(&format!("skipped {hidden} processes of other users; run as root to check them\n"));
        }
    }
    Ok(u8::from(findings.iter().any(|finding| finding.outcome == Outcome::Fail)))
}

/// Checks the cluster that the user is logged in to. If that is not possible, the finding says why.
fn cluster_findings(cluster: &ClusterArgs) -> Vec<Finding> {
    let skipped = |reason: String| vec![Finding::skipped("3", "The cluster's settings are secure", reason)];
    let client = match connect::require(cluster) {
        Ok(client) => client,
        Err(_) => return skipped("no cluster found: log in as an admin (icefield login URL)".into()),
    };
    let facts = connect::runtime().map(|runtime| runtime.block_on(fetch_facts(&client)));
    match facts {
        Ok(Ok(facts)) => hardening::check_cluster(&facts, connect::now()),
        Ok(Err(error)) => skipped(format!("cluster request failed: {error}")),
        Err(_) => skipped("cannot query the cluster".into()),
    }
}

async fn fetch_facts(client: &Client) -> Result<ClusterFacts, ClientError> {
    let status = client.status(None, connect::NO_WAIT).await?;
    let is_reminder =
        |condition: &icefield_api::Condition| condition.kind == icefield_api::ConditionKind::RecoveryKeyNotExported;
    Ok(ClusterFacts {
        is_key_exported: status.cluster_backup.is_some() && !status.conditions.iter().any(is_reminder),
        scheduled_backup: status.cluster_backup.and_then(|backup| backup.latest).map(|latest| latest.time),
        tokens: client.tokens().await?.tokens,
        join_tokens: client.join_tokens().await?.tokens,
        authorities: client.ca().await?,
        spec: client.spec().await?,
        secrets: client.secrets().await?.secrets.len(),
        audit: client.audit(0).await?.entries,
    })
}
