//! Malicious requests, which must not affect legitimate clients.

mod attack;
mod attacker;
mod certificates;
mod connection_flood;
mod legitimate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use self::attacker::Outcome;
use self::certificates::Certificates;
use self::connection_flood::ConnectionFlood;
use self::legitimate::{LegitimateClients, RequestStats};
use crate::machine::Machine;
use crate::random::Random;
use crate::server_group::ServerGroup;
use crate::{Common, Failure};

/// The results for three servers.
#[derive(Debug, Serialize)]
pub(crate) struct Abuse {
    name: &'static str,
    seed: u64,
    requests: usize,
    seconds: f64,
    /// The number of requests by the status of their response, or by the way they ended without one.
    outcomes: BTreeMap<String, usize>,
    /// The same for each family of attacks.
    families: BTreeMap<&'static str, BTreeMap<String, usize>>,
    /// The number of 5xx responses; goal 0.
    server_errors: usize,
    /// Servers that crashed; goal 0.
    crashes: usize,
    /// The memory of each server in MiB: after the first requests, and after all of them.
    memory_before_mib: Vec<f64>,
    memory_after_mib: Vec<f64>,
    /// The largest allowed growth between the two.
    memory_bound_mib: f64,
    /// The requests of legitimate clients meanwhile; goal: none fails.
    clients: BTreeMap<&'static str, RequestStats>,
    /// The reactions of a server with TLS to broken handshakes and unknown certificates.
    certificates: Certificates,
    /// The reactions of a server and an agent to clients that never finish.
    flood: ConnectionFlood,
    /// True if all goals are met.
    met: bool,
    /// The fields that miss their goals.
    missed: Vec<&'static str>,
    machine: Machine,
}

impl Abuse {
    /// Fails if a goal is missed, and names its field.
    pub(crate) fn verdict(&self) -> Result<(), Failure> {
        match self.met {
            true => Ok(()),
            false => Err(format!("the servers did not withstand the attacks: see {}", self.missed.join(", ")).into()),
        }
    }
}

/// The number of concurrent attacks.
const CONCURRENCY: usize = 64;
/// The memory in MiB by which a server may grow: for what the allocator keeps, and for the state that the legitimate clients
/// wrote.
const MAX_GROWTH_MIB: f64 = 32.0;

/// Sends `requests` attacks to a group of servers. The same seed gives the same attacks.
pub(crate) async fn measure(common: &Common, requests: usize, seed: u64) -> Result<Abuse, Failure> {
    let mut group = ServerGroup::start(common).await?;
    let legitimate_clients = LegitimateClients::start(&group.addresses)?;
    let mut random = Random::new(seed);
    let began = Instant::now();
    let mut families: BTreeMap<&'static str, BTreeMap<String, usize>> = BTreeMap::new();
    // The leader needs some hundred attacks until it has all its threads and heaps. Only growth after that counts.
    let first = (requests / 10).max(requests.min(1_000) / 2);
    attack_all(&group, &mut random, first, &mut families).await?;
    let before = memory(&group).await?;
    attack_all(&group, &mut random, requests - first, &mut families).await?;
    let seconds = began.elapsed().as_secs_f64();
    let clients: BTreeMap<&'static str, RequestStats> = legitimate_clients.end().await?.into_iter().collect();
    let after = memory(&group).await?;
    let crashes = group.ended();
    drop(group);
    let certificates = certificates::measure(common, requests / 10, &mut random).await?;
    let flood = connection_flood::measure(common).await?;

    let mut outcomes: BTreeMap<String, usize> = BTreeMap::new();
    for (outcome, count) in families.values().flatten() {
        *outcomes.entry(outcome.clone()).or_default() += count;
    }
    let server_errors = outcomes.iter().filter(|(outcome, _)| outcome.starts_with('5')).map(|(_, count)| count).sum();
    let goals = [
        ("server_errors", server_errors == 0),
        ("crashes", crashes == 0),
        ("memory_after_mib", growth(&before, &after) <= MAX_GROWTH_MIB),
        ("clients", clients.values().all(|stats| stats.failed == 0)),
        ("certificates", certificates.met()),
        ("certificates.memory_after_mib", certificates.growth_mib() <= MAX_GROWTH_MIB),
        ("flood", flood.met()),
    ];
    let missed: Vec<&str> = goals.into_iter().filter(|(_, is_met)| !is_met).map(|(name, _)| name).collect();
    Ok(Abuse {
        name: "abuse",
        seed,
        requests,
        seconds,
        outcomes,
        families,
        server_errors,
        crashes,
        memory_before_mib: before,
        memory_after_mib: after,
        memory_bound_mib: MAX_GROWTH_MIB,
        clients,
        met: missed.is_empty(),
        missed,
        certificates,
        flood,
        machine: Machine::this(),
    })
}

async fn attack_all(
    group: &ServerGroup,
    random: &mut Random,
    count: usize,
    families: &mut BTreeMap<&'static str, BTreeMap<String, usize>>,
) -> Result<(), Failure> {
    let free = Arc::new(Semaphore::new(CONCURRENCY));
    let mut intruders = JoinSet::new();
    for _ in 0..count {
        let permit = Arc::clone(&free).acquire_owned().await?;
        let attack = attack::attack(random);
        let address = group.addresses[random.below(group.addresses.len())].clone();
        let linger = Duration::from_millis(random.below(2_000) as u64);
        intruders.spawn(async move {
            let outcome = attacker::attack(&address, &attack, linger).await;
            drop(permit);
            (attack.family, outcome)
        });
    }
    while let Some(done) = intruders.join_next().await {
        let (family, outcome) = done?;
        let outcome = match outcome {
            Outcome::Responded(status) => status.to_string(),
            Outcome::Closed => "ended".into(),
            Outcome::NoResponse => "no response".into(),
            Outcome::NotConnected => "not connected".into(),
        };
        *families.entry(family).or_default().entry(outcome).or_default() += 1;
    }
    Ok(())
}

/// Returns the largest growth of a server's memory, in MiB.
fn growth(before: &[f64], after: &[f64]) -> f64 {
    before.iter().zip(after).map(|(before, after)| after - before).fold(0.0, f64::max)
}

/// Returns the memory of each server in MiB, after a second in which it frees its buffers.
async fn memory(group: &ServerGroup) -> Result<Vec<f64>, Failure> {
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(group.resident_kib()?.into_iter().map(|kib| kib as f64 / 1024.0).collect())
}
