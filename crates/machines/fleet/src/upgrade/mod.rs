//! Rolling upgrades of the `icefield` binary over SSH, with rollback.

mod fleet;
mod upgrader;

use icefield_client::Client;
use icefield_command::exit_code::FAILED;
use icefield_command::{CommandError, MessageKind, Reporter};
use icefield_provision::install::Program;
use icefield_spec::{Millis, Name};
use tokio::runtime::Runtime;

pub use self::fleet::{Candidate, Fleet};
use self::upgrader::Upgrader;

/// The settings of an upgrade.
#[derive(Debug)]
pub struct UpgradeOptions {
    /// The servers and nodes whose machines to upgrade; empty for all.
    pub only: Vec<Name>,
    /// The number of nodes to upgrade concurrently; at least 1.
    pub parallel: u16,
    /// The minimum healthy time of an upgraded machine.
    pub healthy_for: Millis,
    /// The timeout for an upgraded machine to become healthy.
    pub deadline: Millis,
    /// The SSH user.
    pub ssh_user: String,
    /// The SSH command and its options.
    pub ssh: Vec<String>,
}

/// Upgrades the machines in [`waves`].
///
/// # Errors
/// A machine did not become healthy. The upgraded ones were rolled back; the hints name those for which that failed.
pub fn run(
    client: &Client,
    runtime: &Runtime,
    program: &Program,
    outdated: &[Candidate],
    options: &UpgradeOptions,
    reporter: &dyn Reporter,
) -> Result<(), CommandError> {
    let cluster = runtime.block_on(client.members())?.cluster_version;
    let trial = Upgrader::new(client, runtime, program, options, reporter);
    let mut done: Vec<&Candidate> = Vec::new();
    for wave in waves(outdated, options.parallel.into()) {
        let names = wave.iter().map(|machine| machine.name.as_str()).collect::<Vec<_>>().join(", ");
        reporter.report(MessageKind::Progress, &format!("copying the binary to {names}, and restarting"));
        let mut failures = Vec::new();
        for (machine, result) in wave.iter().zip(trial.upgrade(wave, cluster)) {
            match result {
                Ok(()) => done.push(machine),
                Err(reason) => failures.push(format!("{}: {reason}", machine.name)),
            }
        }
        if !failures.is_empty() {
            let error =
                failures.into_iter().fold(CommandError::new("the upgrade failed").code(FAILED), CommandError::cause);
            return Err(roll_back(&trial, &done, options.parallel.into()).into_iter().fold(error, CommandError::hint));
        }
    }
    Ok(())
}

/// Splits machines into batches. The first machine and each server get their own batch.
pub fn waves(machines: &[Candidate], parallel: usize) -> Vec<&[Candidate]> {
    let alone = machines.iter().take_while(|machine| machine.server.is_some()).count().max(1).min(machines.len());
    let (alone, together) = machines.split_at(alone);
    alone.chunks(1).chain(together.chunks(parallel)).collect()
}

/// Rolls upgraded machines back in reverse order. Returns hints about those that keep the new version.
fn roll_back(trial: &Upgrader<'_>, done: &[&Candidate], parallel: usize) -> Vec<String> {
    let (servers, nodes): (Vec<Candidate>, Vec<Candidate>) =
        done.iter().rev().map(|machine| (*machine).clone()).partition(|machine| machine.server.is_some());
    let mut hints = Vec::new();
    for wave in nodes.chunks(parallel).chain(servers.chunks(1)) {
        for (machine, result) in wave.iter().zip(trial.roll_back(wave)) {
            hints.extend(
                result
                    .err()
                    .map(|reason| format!("{} failed to roll back and needs attention: {reason}", machine.name)),
            );
        }
        // A second failed server could lose quorum.
        if !hints.is_empty() && wave[0].server.is_some() {
            hints.push("the remaining servers keep the new version".into());
            break;
        }
    }
    hints
}

#[cfg(test)]
mod tests {
    use icefield_provision::install::{BinaryUpgrade, Shell};

    use super::*;

    fn machines(servers: usize, nodes: usize) -> Vec<Candidate> {
        let machine = |index: usize| Candidate {
            name: index.to_string(),
            server: (index < servers).then(|| index.to_string()),
            node: None,
            replacement: BinaryUpgrade { shell: Shell::Local, units: Vec::new() },
            is_leader: false,
        };
        (0..servers + nodes).map(machine).collect()
    }

    #[test]
    fn each_server_and_the_first_machine_are_upgraded_alone() {
        let sizes =
            |servers, nodes| waves(&machines(servers, nodes), 4).iter().map(|wave| wave.len()).collect::<Vec<_>>();
        assert_eq!(sizes(3, 6), [1, 1, 1, 4, 2]);
        assert_eq!(sizes(0, 6), [1, 4, 1]);
        assert!(sizes(0, 0).is_empty());
    }
}
