//! Takes inventory of a cluster's machines and their binaries.

use std::collections::BTreeMap;

use icefield_api::{ConditionKind, NodeState, ServerEntry, Status};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::client::NO_WAIT;
use icefield_provision::install::{BinaryUpgrade, HostFacts, PROGRAM, Program, Shell, SshTarget, Unit};
use icefield_spec::Name;
use tokio::runtime::Runtime;

use super::UpgradeOptions;

/// The maximum number of machines inspected concurrently.
const MAX_PARALLEL_INSPECTIONS: usize = 32;

/// A machine with a server, a node, or both.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// The name of its server, or else of its node.
    pub(super) name: String,
    pub(super) server: Option<String>,
    pub(super) node: Option<Name>,
    pub(super) replacement: BinaryUpgrade,
    pub(super) is_leader: bool,
}

impl Candidate {
    /// Returns the name, with the role if it is a server.
    pub fn title(&self) -> String {
        match (&self.server, self.is_leader) {
            (Some(_), true) => format!("{} (leader)", self.name),
            (Some(_), false) => format!("{} (server)", self.name),
            (None, _) => self.name.clone(),
        }
    }
}

/// A cluster's machines, grouped by upgrade status.
#[derive(Debug, Default)]
pub struct Fleet {
    /// The machines that need the upgrade, in upgrade order.
    pub outdated: Vec<Candidate>,
    /// The number of machines that are already up to date.
    pub current: usize,
    /// The names of the machines that cannot be upgraded, with the reasons.
    pub skipped: Vec<(String, String)>,
}

impl Fleet {
    /// Inspects all machines without changing them.
    pub fn inspect(
        client: &Client,
        runtime: &Runtime,
        options: &UpgradeOptions,
        program: &Program,
    ) -> Result<Self, CommandError> {
        let mut fleet = Self::default();
        runtime.block_on(crate::join::server_urls(client))?;
        let (servers, status) = runtime.block_on(async {
            Ok::<_, CommandError>((client.members().await?.servers, client.status(None, NO_WAIT).await?))
        })?;
        let machines = fleet.list(&servers, &status, options)?;
        for batch in machines.chunks(MAX_PARALLEL_INSPECTIONS) {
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
                        let replacement = BinaryUpgrade { units: survey.units, ..machine.replacement.clone() };
                        fleet.outdated.push(Candidate { replacement, ..machine.clone() });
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
        servers: &[ServerEntry],
        Status { nodes, conditions, .. }: &Status,
        options: &UpgradeOptions,
    ) -> Result<Vec<Candidate>, CommandError> {
        if let Some(silent) = servers.iter().find(|server| !server.reachable) {
            return Err(CommandError::new(format!(
                "server {} is unreachable, so restarting another one would risk quorum",
                silent.name
            ))
            .hint("start the server, repair it with `icefield install`, or remove it with `icefield cluster member remove`"));
        }
        let is_known = |name: &&Name| {
            servers.iter().any(|server| server.name == name.as_str()) || nodes.iter().any(|node| node.name == **name)
        };
        if let Some(unknown) = options.only.iter().find(|name| !is_known(name)) {
            return Err(CommandError::new(format!("no server or node named {unknown}")));
        }
        let is_chosen = |name: &str| options.only.is_empty() || options.only.iter().any(|only| only.as_str() == name);
        let candidate = |name: &str, host: &str| {
            let target = SshTarget { user: Some(options.ssh_user.clone()), host: host.to_owned(), port: None };
            // SSH must not prompt, because many connections run concurrently.
            let command = [&options.ssh[..], &["-o".into(), "BatchMode=yes".into()]].concat();
            let shell = Shell::Ssh { command, target };
            Candidate {
                name: name.to_owned(),
                server: None,
                node: None,
                replacement: BinaryUpgrade { shell, units: Vec::new() },
                is_leader: false,
            }
        };
        let mut by_host: BTreeMap<String, Candidate> = BTreeMap::new();
        for server in servers {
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
        // A node that was lost during an upgrade stays lost until it can read its config, although it is up.
        let rejections = conditions.iter().filter(|condition| condition.kind == ConditionKind::ConfigRejected);
        let too_old: Vec<&str> = rejections.filter_map(|condition| condition.subject.strip_prefix("node/")).collect();
        for node in nodes.iter().filter(|node| node.state != NodeState::Joining) {
            let host = node.address.as_deref().unwrap_or_default().trim_matches(['[', ']']);
            let reason = match by_host.get(host).and_then(|machine| machine.node.as_ref()) {
                _ if node.state == NodeState::Lost && !too_old.contains(&node.name.as_str()) => {
                    "the node is lost".to_owned()
                }
                Some(other) => format!("the node has the same address as {other}"),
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
