use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use icefield_api::{Event, Events, JobHistory, NodeState, RolloutState, RunCause, RunOutcome, ServiceStatus, Status};

use super::customer::Customer;
use super::declaration::{Declaration, NODES};
use super::fleet::Fleet;
use crate::Failure;

/// A minute in milliseconds; the job runs once a minute.
const MINUTE: u64 = 60_000;

/// A small business on a fleet: a website with customers, a counter that must not lose a call, and a job that runs
/// every minute.
pub(super) struct Shop {
    // Fields are dropped in this order: the customer's threads must end before their network is removed.
    pub(super) customer: Customer,
    pub(super) fleet: Fleet,
    pub(super) declared: Declaration,
    /// The value of the secret.
    pub(super) key: u32,
    /// The minute since 1970 in which the job was first declared.
    opened: u64,
    /// The minutes since 1970 in which the job is known to have run.
    ran: BTreeSet<u64>,
}

impl Shop {
    /// Starts a fleet with this binary, and the shop's services on it.
    pub(super) fn open(icefield: &Path) -> Result<Self, Failure> {
        let fleet = Fleet::start(icefield, &NODES)?;
        // Users other than root must be able to run the program, so it is copied to a folder that they can reach.
        let program = fleet.path("shop");
        fs::copy(std::env::current_exe()?, &program)?;
        let resolvers = NODES.map(|node| SocketAddr::from((fleet.address(node), 53)));
        let customer = Customer::start(&fleet.customers_network(), resolvers.into())?;
        let declared = Declaration { program, release: 1, replicas: 3, broken: false };
        let mut shop = Self { customer, fleet, declared, key: 0, opened: 0, ran: BTreeSet::new() };
        shop.change_key()?;
        shop.apply()?;
        shop.opened = now() / MINUTE;
        shop.settle()?;
        Ok(shop)
    }

    /// Applies the declaration, and waits until the cluster is as declared.
    pub(super) fn apply(&self) -> Result<(), Failure> {
        let arguments = self.arguments_to_apply()?;
        self.fleet.ok(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Applies a declaration that cannot work, and expects the exit code of a failed rollout.
    pub(super) fn apply_in_vain(&self) -> Result<(), Failure> {
        let arguments = self.arguments_to_apply()?;
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let output = self.fleet.run(&arguments)?;
        match output.status.code() {
            Some(3) => Ok(()),
            _ => Err(format!("a release that cannot run was applied, and not refused: {output:?}").into()),
        }
    }

    fn arguments_to_apply(&self) -> Result<Vec<String>, Failure> {
        let file = self.fleet.path("icefield.star");
        fs::write(&file, self.declared.to_string())?;
        Ok(["apply", &file.display().to_string(), "--yes", "--timeout", "3m"].map(str::to_owned).into())
    }

    /// Gives the secret another value.
    pub(super) fn change_key(&mut self) -> Result<(), Failure> {
        self.key += 1;
        let file = self.fleet.path("key");
        fs::write(&file, self.key.to_string())?;
        self.fleet.ok(&["secret", "set", "key", "--file", &file.display().to_string()])
    }

    pub(super) fn status(&self) -> Result<Status, Failure> {
        self.fleet.read(&["status", "--json"])
    }

    /// Returns the events with a higher number than `number`.
    pub(super) fn events_since(&self, number: u64) -> Result<Vec<Event>, Failure> {
        let all: Events = self.fleet.read(&["events", "--json"])?;
        Ok(all.events.into_iter().filter(|event| event.number > number).collect())
    }

    /// Waits until everything is as it must be between two operations. Fails if that takes too long.
    pub(super) fn settle(&mut self) -> Result<(), Failure> {
        self.fleet.until("all to be as declared", |_| self.look())?;
        self.note_runs()
    }

    /// Waits until the website serves as declared, whatever other troubles there are.
    pub(super) fn until_it_serves(&self) -> Result<(), Failure> {
        self.fleet.until("the website to serve", |_| {
            let status = self.status().map_err(|error| error.to_string())?;
            self.look_at_web(&status)
        })
    }

    /// Returns an error that describes the first thing that is not as it must be.
    fn look(&self) -> Result<(), String> {
        let status = self.status().map_err(|error| error.to_string())?;
        if let Some(trouble) = status.troubles.first() {
            return Err(format!("{trouble:?}"));
        }
        self.look_at_web(&status)?;
        look_at_service(&status, "counter", 1)?;
        for node in NODES {
            let state = status.nodes.iter().find(|known| known.name.as_str() == node).map(|known| known.state);
            if state != Some(NodeState::Ready) {
                return Err(format!("node {node} is {state:?}"));
            }
        }
        self.look_at_servers()?;
        if !self.customer.is_content() {
            return Err("calls of the website fail".into());
        }
        let answers = self.customer.answers();
        let expected = self.declared.answer(self.key);
        if !answers.iter().eq([&expected]) {
            return Err(format!("the website answers {answers:?} instead of {expected:?}"));
        }
        Ok(())
    }

    fn look_at_web(&self, status: &Status) -> Result<(), String> {
        look_at_service(status, "web", self.declared.replicas)
    }

    /// Checks that there are three voting servers, and that every node knows their addresses.
    fn look_at_servers(&self) -> Result<(), String> {
        let servers = self.fleet.servers().map_err(|error| error.to_string())?.servers;
        if servers.len() != 3 || !servers.iter().all(|server| server.voter && server.answers) {
            return Err(format!("{servers:?}"));
        }
        for node in NODES {
            let known = fs::read_to_string(self.fleet.data(node).join("servers.json")).unwrap_or_default();
            if let Some(unknown) = servers.iter().find(|server| !known.contains(&server.api)) {
                return Err(format!("node {node} does not know {} at {}", unknown.name, unknown.api));
            }
        }
        Ok(())
    }

    /// Records the minutes in which the job ran, because the cluster keeps only its last runs.
    fn note_runs(&mut self) -> Result<(), Failure> {
        let history: JobHistory = self.fleet.read(&["job", "history", "tick", "--json"])?;
        let succeeded =
            |run: &&icefield_api::JobRun| run.cause == RunCause::Schedule && run.outcome == Some(RunOutcome::Succeeded);
        self.ran.extend(history.runs.iter().filter(succeeded).map(|run| run.asked.millis() / MINUTE));
        Ok(())
    }

    /// Returns the number of minutes in which the job ran, and the minutes in which it should have run and did not.
    pub(super) fn runs(&self) -> (usize, Vec<u64>) {
        // The present minute does not count, since its run may be under way.
        let missed = (self.opened + 1..now() / MINUTE).filter(|minute| !self.ran.contains(minute));
        (self.ran.len(), missed.collect())
    }
}

fn look_at_service(status: &Status, name: &str, replicas: u32) -> Result<(), String> {
    let service = status.services.iter().find(|service| service.name.as_str() == name);
    let service = service.ok_or_else(|| format!("there is no service {name}"))?;
    let ServiceStatus { desired, updated, healthy, rollout, .. } = service;
    let is_done = rollout.as_ref().is_none_or(|rollout| rollout.state == RolloutState::Done);
    let all = usize::try_from(replicas) == Ok(service.replicas.len());
    if [*desired, *updated, *healthy] == [replicas; 3] && all && is_done {
        return Ok(());
    }
    Err(format!("{name} has {healthy}/{desired} healthy and {updated} updated of {replicas}, rollout {rollout:?}"))
}

/// Returns the milliseconds since 1970 (UTC).
fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
