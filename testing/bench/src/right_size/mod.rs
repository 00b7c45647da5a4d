//! Horizontal and vertical autoscaling, and failure prediction.

mod curve;
mod failures;
mod planetlab;
mod rush;
mod traces;

use std::hint::black_box;
use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use icefield_autoscale::overload::{Load, LoadedNode, rebalance_moves};
use icefield_autoscale::{FleetDay, LearnedPolicy, Meter, Observation, Reading, Scaler, Trace};
use icefield_spec::{Autoscale, Bytes, Cpu, Run, Service, Unit};
use serde::Serialize;

use crate::machine::Machine;
use crate::{Common, Failure};

#[derive(Debug, Args)]
pub(crate) struct RightSizeArguments {
    /// A directory with traces as .csv: a title line, and then a time and a value for every five minutes; and days of PlanetLab as
    /// planetlab-DATE.csv.gz: a line for each machine, with its name and 288 percentages
    #[arg(long, value_name = "DIR")]
    traces: Option<PathBuf>,
    /// Draw nodes against overload on the days of PlanetLab, as SVG into this file
    #[arg(long, value_name = "FILE", requires = "traces")]
    curve: Option<PathBuf>,
    /// Simulate this many failures of nodes for each share of warnings; 200 take over 15 minutes of CPU time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    failures: Option<u32>,
    /// Run examples/rush for three of its days, and draw the last one as SVG into this file
    #[arg(long, value_name = "FILE")]
    rush: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
pub(crate) struct RightSize {
    name: &'static str,
    traces: Option<Vec<traces::TraceResults>>,
    planetlab: Option<planetlab::Results>,
    failures: Option<failures::FailureRuns>,
    /// The time to find the sizes of 10,000 services with three replicas each, and a move against overload, from a day that was read
    /// before.
    sizes_ms: f64,
    /// The slowest of 100 steps for 10,000 services, each with a forecast.
    decide_ms: f64,
    /// The time to learn from a week of one service, which is done every three hours.
    learn_ms: f64,
    rush: Option<Vec<rush::RushDay>>,
    machine: Machine,
}

pub(crate) async fn measure(common: &Common, arguments: &RightSizeArguments) -> Result<RightSize, Failure> {
    let traces = arguments.traces.as_deref().map(traces::measure).transpose()?;
    let planetlab = arguments.traces.as_deref().map(planetlab::measure).transpose()?.flatten();
    if let Some(file) = &arguments.curve {
        std::fs::write(file, curve::draw(planetlab.as_ref().ok_or("--curve needs two days of PlanetLab")?)?)?;
    }
    let failures = arguments.failures.map(failures::measure).transpose()?;
    let (decide_ms, learn_ms) = speed()?;
    let sizes_ms = speed_of_sizes();
    let rush = match &arguments.rush {
        Some(chart) => Some(rush::measure(common, chart).await?),
        None => None,
    };
    Ok(RightSize {
        name: "right-size",
        traces,
        planetlab,
        failures,
        sizes_ms,
        decide_ms,
        learn_ms,
        rush,
        machine: Machine::this(),
    })
}

fn speed_of_sizes() -> f64 {
    let day: Vec<Vec<f32>> =
        (0..10_000).map(|service| (0..288).map(|at| 1.0 + ((service + at) as f32).sin()).collect()).collect();
    let node = |node: usize| {
        // Every second node is short of CPU.
        let cpu = Cpu::from_millis(if node.is_multiple_of(2) { 32_000 } else { 64_000 });
        LoadedNode::new(cpu, (0..30).map(|at| (node * 30 + at) % day.len()).collect())
    };
    let nodes: Vec<LoadedNode> = (0..1_000).map(node).collect();
    let began = Instant::now();
    let estimates = FleetDay { cores: &day, nodes: &nodes }.estimate(0.001);
    let loads: Vec<Load> = estimates.iter().flatten().map(|estimate| estimate.load).collect();
    let others = |from, _| (0..nodes.len()).filter(|to| *to != from).collect();
    black_box(rebalance_moves(&loads, &nodes, |_, _| Some(0), others));
    (began.elapsed().as_secs_f64() * 1e3).round()
}

fn speed() -> Result<(f64, f64), Failure> {
    let auto = Autoscale::new(2, 40);
    let service = Service::new(2, Unit::new(Run::Mesh {}, "1".parse()?, Bytes::new(1)));
    let need = |time: u32| 15.0 + 10.0 * (f64::from(time) / 86_400.0 * std::f64::consts::TAU).sin() as f32;
    let week = Trace { start: 0, step: 10, needs: (0..7 * 8_640).map(|at| need(at * 10)).collect() };
    let began = Instant::now();
    let lessons = LearnedPolicy::learn(&week, &auto, 120, service.error_budget());
    let learn_ms = began.elapsed().as_secs_f64() * 1e3;
    lessons.profile.as_ref().ok_or("no profile was found")?;
    let mut services = vec![(Meter::default(), Scaler::default(), lessons, 2); 10_000];
    let mut slowest = 0.0;
    for now in (week.end()..).step_by(10).take(100) {
        let began = Instant::now();
        for (at, (meter, scaler, lessons, replicas)) in (0..).zip(&mut services) {
            let reading = Reading { seconds: 10, cpu: Some(need(now + at * 7)), ..Reading::default() };
            let need = meter.need(&service, &auto.target, &reading).map(|need| need.replicas);
            let seen = Observation { now, step: 10, replicas: *replicas, unhealthy: 0, need, may_shrink: true };
            *replicas = black_box(scaler.decide(&auto, lessons, seen).0);
        }
        slowest = f64::max(slowest, began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(((slowest * 10.0).round() / 10.0, (learn_ms * 10.0).round() / 10.0))
}
