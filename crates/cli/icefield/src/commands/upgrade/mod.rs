//! Rolling upgrades of the icefield binary across a cluster.

mod fleet;
mod trial;

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use icefield_provision::install::{PROGRAM, Program};
use icefield_spec::{Millis, Name};

use self::fleet::{Candidate, Fleet};
use self::trial::Trial;
use super::apply::confirmed;
use super::install::SshArgs;
use crate::args::ClusterArgs;
use crate::command_error::CommandError;
use crate::paint::style;
use crate::render::count;
use crate::{connect, output};

/// The exit code after a failed upgrade, as after a failed rollout.
const FAILED: u8 = 3;

/// Performs a rolling upgrade of servers and agents over SSH
///
/// Servers go first, one at a time and the leader last; then the other nodes, in batches. Replicas keep running. If a machine does not
/// become healthy, it and all machines upgraded before it are rolled back, and the exit code is 3. Servers are not rolled back once all
/// have run the new version, because the old one can no longer read their data. A machine that loses contact with this command rolls back
/// automatically.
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
    let program = Program::read(&arguments.to.clone().unwrap_or_else(|| crate::own_binary().into()))?;
    let Fleet { due, current, skipped } = Fleet::survey(&client, &runtime, arguments, &program)?;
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
    if due.is_empty() {
        return outcome(0);
    }
    let waves = waves(&due, arguments.parallel.into());
    output::line(&format!("upgrading {PROGRAM} to {}, in this order:", version(&program)))?;
    for (number, wave) in (1..).zip(&waves) {
        output::line(&format!("{number:>3}. {}", wave.iter().map(Candidate::title).collect::<Vec<_>>().join(", ")))?;
    }
    if !arguments.yes && !confirmed("Upgrade?")? {
        return Err(CommandError::new("nothing was changed"));
    }
    let trial = Trial::new(&client, &runtime, &program, arguments);
    let mut done: Vec<&Candidate> = Vec::new();
    for wave in waves {
        let names = wave.iter().map(|machine| machine.name.as_str()).collect::<Vec<_>>().join(", ");
        output::line(&format!("{} copying the binary to {names}, and restarting", style("…").yellow()))?;
        let mut failures = Vec::new();
        for (machine, result) in wave.iter().zip(trial.upgrade(wave)?) {
            match result {
                Ok(()) => done.push(machine),
                Err(reason) => failures.push(format!("{}: {reason}", machine.name)),
            }
        }
        if !failures.is_empty() {
            let error =
                failures.into_iter().fold(CommandError::new("the upgrade failed").code(FAILED), CommandError::cause);
            // The last server has run the new version even if it failed, so only one that is still to come counts as old.
            let has_old_server = due.iter().filter(|machine| machine.server.is_some()).count()
                > done.iter().copied().chain(wave).filter(|machine| machine.server.is_some()).count();
            return Err(roll_back(&trial, &done, has_old_server, arguments.parallel.into())
                .into_iter()
                .fold(error, CommandError::hint));
        }
    }
    outcome(done.len())
}

/// Splits machines into batches. The first machine and each server get their own batch.
fn waves(machines: &[Candidate], parallel: usize) -> Vec<&[Candidate]> {
    let alone = machines.iter().take_while(|machine| machine.server.is_some()).count().max(1).min(machines.len());
    let (alone, together) = machines.split_at(alone);
    alone.chunks(1).chain(together.chunks(parallel)).collect()
}

/// Rolls upgraded machines back in reverse order. Returns hints about those that keep the new version.
fn roll_back(trial: &Trial<'_>, done: &[&Candidate], has_old_server: bool, parallel: usize) -> Vec<String> {
    let (servers, nodes): (Vec<Candidate>, Vec<Candidate>) =
        done.iter().rev().map(|machine| (*machine).clone()).partition(|machine| machine.server.is_some());
    let mut hints = Vec::new();
    let old_servers = if has_old_server { &servers[..] } else { &[] };
    for wave in nodes.chunks(parallel).chain(old_servers.chunks(1)) {
        for (machine, result) in wave.iter().zip(trial.roll_back(wave)) {
            hints.extend(
                result.err().map(|reason| format!("{} failed to roll back and needs attention: {reason}", machine.name)),
            );
        }
        // A second failed server could lose quorum.
        if !hints.is_empty() && wave[0].server.is_some() {
            hints.push("the remaining servers keep the new version".into());
            break;
        }
    }
    if !servers.is_empty() && !has_old_server {
        hints.push("the upgraded servers keep the new version, which is compatible with the old agents".into());
    }
    hints
}

/// Returns a binary's version and hash prefix. The binary may be for another architecture, and not run here.
fn version(program: &Program) -> String {
    let output = std::path::absolute(&program.path)
        .and_then(|path| Command::new("timeout").arg("10").arg(path).arg("--version").output());
    let text = output.ok().and_then(|output| Some(String::from_utf8(output.stdout).ok()?.lines().next()?.to_owned()));
    format!("{} ({})", text.unwrap_or_else(|| program.path.display().to_string()), &program.sha256[..10])
}
