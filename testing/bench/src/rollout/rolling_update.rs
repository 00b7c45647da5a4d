use std::time::{Duration, Instant};

use icefield_api::{ApplyRequest, RolloutEntry, RolloutState};
use icefield_client::Client;
use icefield_spec::{
    Bytes, Cpu, Machine, Millis, Name, Pool, Port, Rules, Run, Service, ServiceName, Spec, Spread, Unit, Update,
};
use serde::Serialize;

use super::DRAIN;
use super::agents::{self, WARM_UP};
use crate::machine::Machine as ThisMachine;
use crate::server_group::ServerGroup;
use crate::{Common, Failure};

/// The time for which a replica must be healthy before the rollout continues.
const HEALTHY_FOR: Duration = Duration::from_secs(5);

/// The time of a rollout of many replicas, compared with the waits that were configured for it.
#[derive(Debug, Serialize)]
pub(crate) struct Rollout {
    name: &'static str,
    measures: &'static str,
    replicas: u32,
    nodes: u32,
    /// The number of replicas that were replaced at a time.
    at_once: u32,
    /// The sum of the waits of all batches. In each batch the old replicas keep running for a while, and the new ones
    /// must become healthy and stay so.
    declared_s: f64,
    /// The time from the apply to the end of the rollout, by the servers' clock.
    took_s: f64,
    above_percent: f64,
    goal_percent: f64,
    met: bool,
    machine: ThisMachine,
}

/// Rolls out a new version of a service to simulated agents of real servers.
pub(crate) async fn measure(common: &Common, replicas: u32, nodes: u32) -> Result<Rollout, Failure> {
    const GOAL: f64 = 5.0;
    let group = ServerGroup::start(common).await?;
    let at_once = (replicas / 10).max(1);
    let first = declare("v1", replicas, nodes, at_once)?;
    let names = first.fleet().map(|node| node.name).collect::<Vec<_>>();
    let _agents = agents::start(&group.client, names);
    done(&group.client, first).await?;
    let entry = done(&group.client, declare("v2", replicas, nodes, at_once)?).await?;
    let took = (entry.ended.unwrap_or(entry.started) - entry.started).duration().as_secs_f64();
    let declared = f64::from(replicas.div_ceil(at_once)) * (DRAIN + WARM_UP.duration() + HEALTHY_FOR).as_secs_f64();
    let above_percent = (took / declared - 1.0) * 100.0;
    Ok(Rollout {
        name: "rollout",
        measures: "duration of a rolling update, compared with the sum of its configured waits",
        replicas,
        nodes,
        at_once,
        declared_s: declared,
        took_s: took,
        above_percent,
        goal_percent: GOAL,
        met: above_percent <= GOAL,
        machine: ThisMachine::this(),
    })
}

/// Applies `spec` and waits until the rollout is done.
async fn done(client: &Client, spec: Spec) -> Result<RolloutEntry, Failure> {
    const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
    let web: ServiceName = "web".parse()?;
    let to = spec.services[&web].revision();
    client.apply(&ApplyRequest::unconditional(spec)).await?;
    let began = Instant::now();
    while began.elapsed() < WAIT_TIMEOUT {
        let newest = client.rollouts(&web).await?.rollouts.into_iter().next().ok_or("there is no rollout")?;
        match newest.state {
            RolloutState::Done if newest.to == to => return Ok(newest),
            RolloutState::Progressing => tokio::time::sleep(Duration::from_millis(200)).await,
            _ => return Err(format!("the rollout is {:?}: {}", newest.state, newest.message).into()),
        }
    }
    Err("the rollout timed out".into())
}

fn declare(version: &str, replicas: u32, nodes: u32, at_once: u32) -> Result<Spec, Failure> {
    let mut spec = Spec::empty(Name::new("figure")?);
    let machine = Machine::new(Cpu::from_millis(8_000), Bytes::new(16 << 30));
    spec.pools.insert(Name::new("n")?, Pool { count: nodes, machine });
    let run = Run::Exec { command: vec!["serve".into(), version.into()] };
    let mut unit = Unit::new(run, Cpu::from_millis(100), Bytes::new(64 << 20));
    unit.ports.insert(Name::new("http")?, Port::Dynamic);
    let millis = |time: Duration| Millis::new(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let update = Update { max_unavailable: at_once, ..Update::with_timing(millis(HEALTHY_FOR), Millis::new(120_000)) };
    let rules = Rules { spread: vec![Spread::over("node")], ..Rules::default() };
    spec.services.insert("web".parse()?, Service { update, rules, ..Service::new(replicas, unit) });
    Ok(spec)
}
