//! The replacement of the program on all machines of a cluster.

use std::path::PathBuf;
use std::process::Command;

use icefield_command::paint::{style};
use icefield_command::{CommandError};
use icefield_fleet::upgrade::{self, Candidate, Fleet, UpgradeOptions, waves};
use clap::{Args};
use icefield_provision::install::{PROGRAM, Program};
use icefield_spec::{Millis, Name};

use super::apply::{confirmed};
use super::install::{SshArgs};
use crate::args::{ClusterArgs};
use crate::render::{count};
use crate::{connect, output};


/// Brings all servers and agents to another version, by SSH
///
/// The servers are first, one at a time and the leader last; then the other nodes, a few at a time. Replicas keep running. If a
/// machine does not come up, it goes back, and so do those that were upgraded before it; the exit code is then 3. Servers stay
/// once all of them have run the new version, because an older one cannot read their data from then on. A machine that this
/// command loses contact with goes back by itself.
///
/// It is for machines with /usr/local/bin/icefield: those of `icefield install`, and those of images of a root file system.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// The program of the new version; by default the running one
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Upgrade only the machine of this server or node; may be given several times
    #[arg(long, value_name = "NAME")]
    only: Vec<Name>,
    /// The number of nodes that are upgraded at a time, after the first machine
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=500))]
    at_once: u16,
    /// The time for which a machine must do well
    #[arg(long, value_name = "TIME", default_value = "10s")]
    healthy_for: Millis,
    /// The time within which it must begin to. A node whose agent is gone for 30s is lost
    #[arg(long, value_name = "TIME", default_value = "20s")]
    deadline: Millis,
    /// The user for SSH. Others than root need sudo without a password
    #[arg(long, value_name = "USER", default_value = "root")]
    ssh_user: String,
    #[command(flatten)]
    ssh: SshArgs,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &UpgradeArgs) -> Result<u8, CommandError> {
    // An election just before the upgrade is no reason to give up.
    let client = connect::require(cluster)?.retry_for(arguments.deadline.duration());
    let runtime = connect::runtime()?;
    let program = Program::read(&arguments.to.clone().unwrap_or_else(|| icefield_command::environment::own_binary().into()))?;
    let UpgradeArgs { at_once, healthy_for, deadline, .. } = *arguments;
let options = UpgradeOptions { only: arguments.only.clone(), at_once, healthy_for, deadline, ssh_user: arguments.ssh_user.clone(), ssh: arguments.ssh.command() };
let Fleet { due, current, skipped } = Fleet::survey(&client, &runtime, &options, &program)?;
    for (name, reason) in &skipped {
        output::line(&format!("{} {name} is left out: {reason}", style("!").yellow()))?;
    }
    let outcome = |upgraded: usize| {
        let upgraded = count(upgraded as u64, "machine");
        let left = count(skipped.len() as u64, "machine");
        let summary = format!("{upgraded} upgraded, {current} had this program already");
        match skipped.is_empty() {
            true => output::line(&format!("{} {summary}", style("✓").green())).map(|()| 0),
            false => Err(CommandError::new(format!("{left} left out; {summary}"))),
        }
    };
    if due.is_empty() {
        return outcome(0);
    }
    let waves = waves(&due, arguments.at_once.into());
    output::line(&format!("{PROGRAM} becomes {}, in this order:", version(&program)))?;
    for (number, wave) in (1..).zip(&waves) {
        output::line(&format!("{number:>3}. {}", wave.iter().map(Candidate::title).collect::<Vec<_>>().join(", ")))?;
    }
    if !arguments.yes && !confirmed("Upgrade?")? {
        return Err(CommandError::new("nothing was changed"));
    }
    upgrade::run(&client, &runtime, &program, &due, &options, &output::Terminal)?;
outcome(due.len())
}



/// Returns the version of a program and the start of its hash. It may be for another kind of CPU, and not run here.
fn version(program: &Program) -> String {
    let output = std::path::absolute(&program.path)
        .and_then(|path| Command::new("timeout").arg("10").arg(path).arg("--version").output());
    let text = output.ok().and_then(|output| Some(String::from_utf8(output.stdout).ok()?.lines().next()?.to_owned()));
    format!("{} ({})", text.unwrap_or_else(|| program.path.display().to_string()), &program.sha256[..10])
}
