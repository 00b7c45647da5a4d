//! The gateway and the mesh compared with other proxies. The proxies run on the first CPU, and the clients and the service on the second.

mod client;
mod faults;
mod gateway;
mod mesh;
mod testbed;
mod wake;

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::machine::Machine;
use crate::{Common, Failure};

#[derive(Debug, Args)]
pub(crate) struct TrafficArguments {
    /// Measure only this part
    #[arg(long)]
    only: Option<Part>,
    /// Number of rounds; each measures all proxies in turn, and the medians are given
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Length of each measurement, in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Gateway,
    Mesh,
    Faults,
    Wake,
}

#[derive(Debug, Serialize)]
pub(crate) struct Traffic {
    name: &'static str,
    gateway: Option<Vec<gateway::Comparison>>,
    mesh: Option<mesh::MeshComparison>,
    faults: Option<Vec<faults::Disturbance>>,
    wake: Option<wake::WakeLatency>,
    machine: Machine,
}

pub(crate) async fn measure(common: &Common, arguments: &TrafficArguments) -> Result<Traffic, Failure> {
    let is_wanted = |part| arguments.only.is_none_or(|only| only == part);
    let rounds = arguments.rounds.into();
    let each = Duration::from_secs(arguments.seconds);
    let gateway = is_wanted(Part::Gateway).then(|| gateway::measure(common, rounds, each)).transpose()?;
    let mesh = is_wanted(Part::Mesh).then(|| mesh::measure(common, rounds, each)).transpose()?;
    let faults = if is_wanted(Part::Faults) { Some(faults::measure(common).await?) } else { None };
    let wake = if is_wanted(Part::Wake) { Some(wake::measure(common).await?) } else { None };
    Ok(Traffic { name: "traffic", gateway, mesh, faults, wake, machine: Machine::this() })
}

/// Returns the value that a part `share` of `values` is below, with three decimal places.
fn quantile(values: impl IntoIterator<Item = f64>, share: f64) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get((values.len() as f64 * share) as usize).map_or(f64::NAN, |value| (value * 1e3).round() / 1e3)
}
