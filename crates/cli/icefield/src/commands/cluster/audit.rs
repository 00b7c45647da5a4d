use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use icefield_api::AuditEntry;
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Shows the audit log: changes and denied requests
///
/// Oldest first. The entries form a hash chain: `icefield cluster audit verify` detects modified or missing entries.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct AuditArgs {
    /// Show only the last N entries
    #[arg(short = 'n', long, value_name = "N")]
    last: Option<usize>,
    #[command(flatten)]
    json: JsonArgs,
    #[command(subcommand)]
    command: Option<AuditCommand>,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Verifies the hash chain; exits with 0 if it is intact
    Verify {
        /// A server's audit.jsonl; without it, the log that the cluster itself keeps
        file: Option<PathBuf>,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &AuditArgs) -> Result<u8, CommandError> {
    let entries = match &arguments.command {
        Some(AuditCommand::Verify { file: Some(file) }) => return verify(&read(file)?),
        _ => {
            let client = connect::require(cluster)?;
            connect::runtime()?.block_on(client.audit(0))?.entries
        }
    };
    if arguments.command.is_some() {
        return verify(&entries);
    }
    let skipped = entries.len().saturating_sub(arguments.last.unwrap_or(usize::MAX));
    let entries = &entries[skipped..];
    if arguments.json.json {
        output::json(&icefield_api::AuditLog { schema: icefield_api::SCHEMA, entries: entries.to_vec() })?;
        return Ok(0);
    }
    for entry in entries {
        output::line(&render::audit_entry(entry))?;
    }
    Ok(0)
}

fn verify(entries: &[AuditEntry]) -> Result<u8, CommandError> {
    AuditEntry::verify(entries).map_err(|broken| {
        CommandError::caused_by("audit log verification failed", &broken)
            .hint("compare it with another server's audit.jsonl, and with `icefield cluster audit`")
    })?;
    match (entries.first(), entries.last()) {
        (Some(first), Some(last)) => output::line(&format!(
            "entries {} to {} form an intact hash chain; the last hash is {}",
            first.number, last.number, last.hash
        ))?,
        _ => output::line("the audit log is empty")?,
    }
    Ok(0)
}

fn read(path: &Path) -> Result<Vec<AuditEntry>, CommandError> {
    let failed =
        |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot read {}", path.display()), error);
    let file = File::open(path).map_err(|error| failed(&error))?;
    let mut entries = Vec::new();
    for (number, line) in (1..).zip(BufReader::new(file).lines()) {
        let line = line.map_err(|error| failed(&error))?;
        let entry = serde_json::from_str(&line).map_err(|error| {
            let message = format!("line {number} of {} is not a valid audit entry", path.display());
            CommandError::caused_by(message, &error)
        })?;
        entries.push(entry);
    }
    Ok(entries)
}
