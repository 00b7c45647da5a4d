use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_cluster::State;
use icefield_raft::Leader;
use icefield_spec::Name;

use crate::history::History;
use crate::invariants::agreement::{self, Agreement};
use crate::invariants::availability::{self, Availability};
use crate::invariants::base_rollback::{self, BaseRollbacks};
use crate::invariants::canary::{self, Canaries};
use crate::invariants::convergence::{self, Running};
use crate::invariants::generations::{self, Generations};
use crate::invariants::versions::{self, Versions};
use crate::invariants::waves::{self, Waves};
use crate::invariants::zones::{self, Zones};
use crate::invariants::{
    acknowledged, config_hashes, contact, drains, holders, jobs, mixed_revisions, reboots, rules, secrets,
    service_rollback, surge, votes,
};
use crate::system::SystemView;
use crate::world::World;

/// Checks the invariants against all servers and agents, again and again.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    /// The version of each server at the last check, by the number of the server's start.
    versions: BTreeMap<u64, StateVersion>,
    agreement: Agreement,
    generations: Generations,
    availability: Availability,
    waves: Waves,
    zones: Zones,
    canaries: Canaries,
    base_rollback: BaseRollbacks,
    secret_versions: Versions,
}

impl Observer {
    /// Checks all invariants once.
    pub(crate) async fn observe(&mut self, world: &World, history: &History) {
        let hub = &world.hub;
        for server in hub.running() {
            if let Leader::Me(term) = *server.group.leader().borrow() {
                self.availability.led(term);
            }
            let state = server.group.state().await;
            let before = self.versions.insert(server.incarnation, state.version);
            if before == Some(state.version) {
                continue;
            }
            hub.trace.mark([server.number as u64, server.incarnation, state.version.get()], &[]);
            hub.check(agreement::NAME, self.agreement.check(server.group.name(), &state));
            hub.check(generations::NAME, self.generations.check(server.incarnation, &state));
            hub.check(config_hashes::NAME, config_hashes::check(&state));
            hub.check(rules::NAME, rules::check(&state));
            hub.check(surge::NAME, surge::check(&state));
            hub.check(service_rollback::NAME, service_rollback::check(&state));
            hub.check(jobs::NAME, jobs::check_past(&state));
            hub.check(secrets::NAME, secrets::check(&state));
            hub.check(mixed_revisions::NAME, mixed_revisions::check(&state));
            hub.check(acknowledged::NAME, history.check(&state));
        }
        self.availability.note(&running(world), hub.trace.elapsed());
        if let Some(newest) = self.agreement.newest() {
            hub.check(drains::NAME, drains::check(&self.availability, newest));
            hub.check(availability::NAME, self.availability.check(newest));
            hub.check(versions::NAME, self.secret_versions.check(newest));
        }
        self.observe_systems(world);
        let singletons = |agent: &Arc<crate::agent::Agent>| {
            let node = agent.node.clone();
            agent.singletons(hub.trace.elapsed()).into_iter().map(move |replica| (node.clone(), replica))
        };
        let running: Vec<_> = world.agents.iter().flat_map(singletons).collect();
        if running.len() > 1
            && let Some(state) = self.agreement.newest()
        {
            hub.check(holders::NAME, holders::check(&running, state));
        }
        let attempts = |agent: &Arc<crate::agent::Agent>| {
            let node = agent.node.clone();
            agent.attempts(hub.trace.elapsed()).into_iter().map(move |replica| (node.clone(), replica))
        };
        let running: Vec<_> = world.agents.iter().flat_map(attempts).collect();
        if let Some(state) = self.agreement.newest() {
            hub.check(jobs::NAME, jobs::check_running(&running, state));
        }
    }

    /// Checks the invariants about the nodes' systems.
    fn observe_systems(&mut self, world: &World) {
        let hub = &world.hub;
        let now = world.hub.trace.elapsed();
        let Some(newest) = self.agreement.newest() else { return };
        let systems = systems(world);
        let contact = |agent: &Arc<crate::agent::Agent>| {
            let contact = agent.contact();
            let is_known = now.saturating_sub(contact.until) <= 500;
            (agent.node.clone(), if is_known { contact.until.saturating_sub(contact.since) } else { 0 })
        };
        hub.check(waves::NAME, self.waves.check(newest, &systems));
        hub.check(zones::NAME, self.zones.check(newest, &world.agents.iter().map(contact).collect()));
        hub.check(canary::NAME, self.canaries.check(newest));
        hub.check(base_rollback::NAME, self.base_rollback.check(newest, &systems));
        for agent in &world.agents {
            if let Some(running) = agent.restarted() {
                hub.check(reboots::NAME, reboots::check(newest, &agent.node, &running));
            }
        }
    }

    /// Returns the newest state of any server.
    pub(crate) fn newest(&self) -> Option<&Arc<State>> {
        self.agreement.newest()
    }

    /// Returns the first invariant that does not hold yet, with the reason, if the cluster has not converged.
    pub(crate) async fn converged(&self, world: &World) -> Result<(), (&'static str, String)> {
        world.check_votes().map_err(|reason| (votes::NAME, reason))?;
        let heard = |agent: &Arc<crate::agent::Agent>| (agent.node.clone(), world.heard(agent));
        let heard: Vec<_> = world.agents.iter().map(heard).collect();
        contact::check(&heard, world.hub.trace.elapsed()).map_err(|reason| (contact::NAME, reason))?;
        self.at_rest(world).await.map_err(|reason| (convergence::NAME, reason))
    }

    async fn at_rest(&self, world: &World) -> Result<(), String> {
        let servers: Vec<_> = world.members().into_iter().filter_map(|server| world.hub.server(server)).collect();
        let mut versions = Vec::new();
        for server in &servers {
            versions.push(server.group.state().await.version);
        }
        if !servers.iter().any(|server| server.leads()) {
            return Err("no leader".into());
        }
        let Some(newest) = self.newest() else { return Err("there is no state".into()) };
        convergence::check(newest, &versions, &running(world), &systems(world))?;
        let values = world.agents.iter().flat_map(|agent| agent.values());
        versions::check_values(newest, &values.collect::<Vec<_>>())
    }
}

/// Returns the processes on each node.
fn running(world: &World) -> Vec<Running> {
    world.agents.iter().map(|agent| (agent.node.clone(), agent.processes())).collect()
}

/// Returns for each node the state of its system, and the time since its last contact with a server in milliseconds.
fn systems(world: &World) -> Vec<(Name, SystemView, u64)> {
    let now = world.hub.trace.elapsed();
    let silence = |agent: &crate::agent::Agent| now.saturating_sub(agent.contact().until);
    world.agents.iter().map(|agent| (agent.node.clone(), agent.system(), silence(agent))).collect()
}
