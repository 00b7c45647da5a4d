//! Takes inventory of a cluster's machines and their binaries.

use std::collections::BTreeMap;

use icefield_api::NodeState;
use icefield_client::Client;
use icefield_provision::install::{PROGRAM, Program, Replacement, SshTarget, HostFacts, Unit};
use icefield_spec::Name;
use tokio::runtime::Runtime;

use super::UpgradeArgs;
use crate::command_error::CommandError;
use crate::connect;

/// The maximum number of machines inspected concurrently.
const MAX_PARALLEL_SURVEYS: usize = 32;

/// A machine with a server, a node, or both.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    /// The name of its server, or else of its node.
    pub(super) name: String,
    pub(super) server: Option<String>,
    pub(super) node: Option<Name>,
    pub(super) replacement: Replacement,
    is_leader: bool,
}

impl Candidate {
    pub(super) fn title(&self) -> String {
        match (&self.server, self.is_leader) {
            (Some(_), true) => format!("{} (leader)", self.name),
            (Some(_), false) => format!("{} (server)", self.name),
            (None, _) => self.name.clone(),
        }
    }
}

/// The machines of a cluster, sorted by what an upgrade does to them.
#[derive(Debug, Default)]
pub(super) struct Fleet {
    /// The machines that need the upgrade, in upgrade order.
    pub(super) due: Vec<Candidate>,
    /// The number of machines that are already up to date.
    pub(super) current: usize,
    /// The names of the machines that cannot be upgraded, with the reasons.
    pub(super) skipped: Vec<(String, String)>,
}

impl Fleet {
    /// Inspects all machines without changing them.
    pub(super) fn survey(
        client: &Client,
        runtime: &Runtime,
        arguments: &UpgradeArgs,
        program: &Program,
    ) -> Result<Self, CommandError> {
        let mut fleet = Self::default();
        let machines = fleet.list(client, runtime, arguments)?;
        for batch in machines.chunks(MAX_PARALLEL_SURVEYS) {
            for (machine, survey) in
                batch.iter().zip(in_parallel(batch, |machine| HostFacts::of(&machine.replacement.shell)))
            {
                let units = &machine.replacement.units;
                let reason = match survey {
                    Err(error) => error.to_string(),
                    Ok(survey) if !units.iter().all(|unit| survey.units.contains(unit)) => {
                        format!(
                            "its units do not run {PROGRAM}; upgrade it with its package manager or its NixOS configuration"
                        )
                    }
                    Ok(survey) if survey.installed.as_ref() == Some(&program.sha256) && !survey.is_upgrading => {
                        fleet.current += 1;
                        continue;
                    }
                    Ok(survey) => {
                        // Both units of a machine run the same file, also if the cluster knows them by different addresses.
                        let replacement = Replacement { units: survey.units, ..machine.replacement.clone() };
                        fleet.due.push(Candidate { replacement, ..machine.clone() });
                        continue;
                    }
                };
                if machine.server.is_some() {
                    return Err(CommandError::new(format!(
                        "cannot upgrade server {}, and servers must be upgraded first",
                        machine.name
                    ))
                    .cause(reason)
                    .hint("use --only to upgrade specific machines anyway"));
                }
                fleet.skipped.push((machine.name.clone(), reason));
            }
        }
        Ok(fleet)
    }

    /// Returns the machines that are up, in the order of their upgrade.
    fn list(
        &mut self,
        client: &Client,
        runtime: &Runtime,
        arguments: &UpgradeArgs,
    ) -> Result<Vec<Candidate>, CommandError> {
        runtime.block_on(crate::commands::machine::server_urls(client))?;
        let (servers, status) = runtime.block_on(async {
            Ok::<_, CommandError>((client.members().await?.servers, client.status(None, connect::NO_WAIT).await?))
        })?;
        if let Some(silent) = servers.iter().find(|server| !server.reachable) {
            return Err(CommandError::new(format!(
                "server {} is unreachable, so restarting another one would risk quorum",
                silent.name
            ))
            .hint("start it, or remove it with `icefield cluster member remove`"));
        }
        let is_known = |name: &&Name| {
            servers.iter().any(|server| server.name == name.as_str())
                || status.nodes.iter().any(|node| node.name == **name)
        };
        if let Some(unknown) = arguments.only.iter().find(|name| !is_known(name)) {
            return Err(CommandError::new(format!("no server or node named {unknown}")));
        }
        let is_chosen =
            |name: &str| arguments.only.is_empty() || arguments.only.iter().any(|only| only.as_str() == name);
        let candidate = |name: &str, host: &str| {
            let target = SshTarget { user: Some(arguments.ssh_user.clone()), host: host.to_owned(), port: None };
            // SSH must not prompt, because many connections run concurrently.
            let shell = arguments.ssh.shell(target, &["-o", "BatchMode=yes"]);
            Candidate {
                name: name.to_owned(),
                server: None,
                node: None,
                replacement: Replacement { shell, units: Vec::new() },
                is_leader: false,
            }
        };
        let mut by_host: BTreeMap<String, Candidate> = BTreeMap::new();
        for server in &servers {
            let url = reqwest::Url::parse(&server.api).ok();
            let host = url.as_ref().and_then(reqwest::Url::host_str).unwrap_or_default().trim_matches(['[', ']']);
            let mut machine = Candidate {
                server: Some(server.name.clone()),
                is_leader: server.leader,
                ..candidate(&server.name, host)
            };
            machine.replacement.units.push(Unit::SERVER);
            if let Some(other) = by_host.insert(host.to_owned(), machine) {
                return Err(CommandError::new(format!(
                    "servers {} and {} share a machine; upgrade them manually",
                    other.name, server.name
                )));
            }
        }
        for node in status.nodes.iter().filter(|node| node.state != NodeState::Joining) {
            let host = node.address.as_deref().unwrap_or_default().trim_matches(['[', ']']);
            let reason = match by_host.get(host).and_then(|machine| machine.node.as_ref()) {
                _ if node.state == NodeState::Lost => "the node is lost".to_owned(),
                Some(other) => format!("it has the same address as {other}"),
                None => {
                    let machine = by_host.entry(host.to_owned()).or_insert_with(|| candidate(node.name.as_str(), host));
                    machine.node = Some(node.name.clone());
                    machine.replacement.units.push(Unit::AGENT);
                    continue;
                }
            };
            self.skipped.extend(is_chosen(node.name.as_str()).then(|| (node.name.to_string(), reason)));
        }
        let is_wanted = |machine: &Candidate| {
            is_chosen(&machine.name) || machine.node.as_ref().is_some_and(|node| is_chosen(node.as_str()))
        };
        let mut machines: Vec<Candidate> = by_host.into_values().filter(is_wanted).collect();
        machines.sort_by_cached_key(|machine| {
            (machine.server.is_none(), machine.is_leader, machine.name.len(), machine.name.clone())
        });
        Ok(machines)
    }
}

/// Runs a function on all machines concurrently, and returns the results in order.
pub(super) fn in_parallel<T: Send>(machines: &[Candidate], work: impl Fn(&Candidate) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = machines.iter().map(|machine| scope.spawn(|| work(machine))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}
