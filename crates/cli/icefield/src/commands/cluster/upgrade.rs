//! Rolling upgrades of the icefield binary across a cluster.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_fleet::upgrade;
use icefield_fleet::upgrade::{Candidate, Fleet, UpgradeOptions, waves};
use icefield_process::{Run, SHORT};
use icefield_provision::install::{PROGRAM, Program};
use icefield_spec::{Millis, Name};

use crate::args::ClusterArgs;
use crate::commands::apply::confirmed;
use crate::commands::install::{SshArgs, program_or_own};
use crate::render::count;
use crate::{connect, output};

/// Performs a rolling upgrade of servers and agents over SSH
///
/// Servers go first, one at a time and the leader last; then the other nodes, in batches. Replicas keep running. If a machine does not
/// become healthy, it and all machines upgraded before it are rolled back, and the exit code is 3. A machine that loses contact with
/// this command rolls back automatically. For a day afterwards, --to can install the previous release again, unless a new feature was used.
///
/// Applies to machines with /usr/local/bin/icefield: those set up by `icefield install`, or booted from a root file system image.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// The new binary [default: the running one]
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Upgrade only the machine of this server or node; may be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<Name>,
    /// The number of nodes that are upgraded at a time, after the first machine
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=500))]
    parallel: u16,
    /// The minimum time that a machine must stay healthy
    #[arg(long, value_name = "TIME", default_value = "10s")]
    healthy_for: Millis,
    /// The deadline for a machine to become healthy. A node is lost once its agent is down for 30s
    #[arg(long, value_name = "TIME", default_value = "20s")]
    deadline: Millis,
    /// The SSH user; anyone but root needs passwordless sudo
    #[arg(long, value_name = "USER", default_value = "root")]
    ssh_user: String,
    #[command(flatten)]
    ssh: SshArgs,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &UpgradeArgs) -> Result<u8, CommandError> {
    // An election just before the upgrade is no reason to give up.
    let client = connect::require(cluster)?.retry_for(arguments.deadline.duration());
    let runtime = connect::runtime()?;
    let program = program_or_own(arguments.to.as_deref(), "--to")?;
    let UpgradeArgs { parallel, healthy_for, deadline, .. } = *arguments;
    let options = UpgradeOptions {
        only: arguments.only.clone(),
        parallel,
        healthy_for,
        deadline,
        ssh_user: arguments.ssh_user.clone(),
        ssh: arguments.ssh.command(),
    };
    let Fleet { outdated, current, skipped } = Fleet::inspect(&client, &runtime, &options, &program)?;
    for (name, reason) in &skipped {
        output::line(&format!("{} {name} is skipped: {reason}", style("!").yellow()))?;
    }
    let outcome = |upgraded: usize| {
        let upgraded = count(upgraded as u64, "machine");
        let left = count(skipped.len() as u64, "machine");
        let summary = format!("{upgraded} upgraded, {current} already up to date");
        match skipped.is_empty() {
            true => output::line(&format!("{} {summary}", style("✓").green())).map(|()| 0),
            false => Err(CommandError::new(format!("{left} skipped; {summary}"))),
        }
    };
    if outdated.is_empty() {
        return outcome(0);
    }
    let waves = waves(&outdated, arguments.parallel.into());
    output::line(&format!("upgrading {PROGRAM} to {}, in this order:", version(&program)))?;
    for (number, wave) in (1..).zip(&waves) {
        output::line(&format!("{number:>3}. {}", wave.iter().map(Candidate::title).collect::<Vec<_>>().join(", ")))?;
    }
    if !arguments.yes && !confirmed("Upgrade?")? {
        return Err(CommandError::new("nothing was changed"));
    }
    upgrade::run(&client, &runtime, &program, &outdated, &options, &output::Terminal)?;
    outcome(outdated.len())
}

/// Returns a binary's version and hash prefix. The binary may be for another architecture, and not run here.
fn version(program: &Program) -> String {
    let output = std::path::absolute(&program.path)
        .and_then(|path| Run::new(Command::new(path).arg("--version"), SHORT).output());
    let text = output.ok().and_then(|output| Some(String::from_utf8(output.stdout).ok()?.lines().next()?.to_owned()));
    format!("{}, SHA-256 {}", text.unwrap_or_else(|| program.path.display().to_string()), &program.sha256[..10])
}
