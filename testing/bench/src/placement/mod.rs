//! Measures the placement engine alone: its speed, and the number of its errors.

mod fleet;
mod large;
mod locality;
mod memory;
mod mix;
mod run;
mod shape;
mod shape_report;
mod sizes;
mod timed_engine;
mod violations;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use large::Large;

use crate::Failure;
pub(crate) use locality::{LocalityArguments, measure_locality};
use shape::Shape;
use shape_report::ShapeReport;
use sizes::Sizes;

/// The workload to place.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlacementArguments {
    /// Workload of scheduler_perf; without it, a realistic mix and small changes to it
    #[arg(long, value_enum)]
    pub(crate) shape: Option<Shape>,
    /// Number of nodes; by default 5,000, with `daemon` 15,000, with the mix 10,000
    #[arg(long, value_parser = up_to(1_000_000))]
    nodes: Option<u32>,
    /// Number of replicas; by default 50,000, with `daemon` one on each node, with the mix 1,000,000
    #[arg(long, value_parser = up_to(10_000_000))]
    replicas: Option<u32>,
    /// Number of services; by default one for each 1,000 replicas. There are more if the services must be small enough
    /// to be on different nodes
    #[arg(long, value_parser = up_to(1_000_000))]
    services: Option<u32>,
    /// Seed of the fleet and of the order of events
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of runs, of which the median counts; by default 5 of a shape, 1 of the mix
    #[arg(long, value_parser = up_to(1_000))]
    runs: Option<u32>,
    /// With the mix: number of nodes that are lost one after the other, and number of times that a service is scaled
    #[arg(long, default_value_t = 100, value_parser = up_to(10_000))]
    changes: u32,
}

fn up_to(most: u64) -> RangedU64ValueParser<u32> {
    RangedU64ValueParser::new().range(1..=most)
}

/// Measures one of the shapes.
pub(crate) fn measure_shape(arguments: &PlacementArguments, shape: Shape) -> Result<ShapeReport, Failure> {
    let nodes = arguments.nodes.unwrap_or_else(|| shape.nodes());
    let replicas = arguments.replicas.unwrap_or_else(|| shape.replicas(nodes));
    let sizes = Sizes { nodes, replicas, services: arguments.services, seed: arguments.seed };
    let runs = (0..arguments.runs.unwrap_or(5)).map(|_| shape.run(&sizes)).collect();
    // Comes last, so that the checker's effect on caches and memory is not measured.
    let inspection = shape.inspect(&sizes);
    ShapeReport::new(shape, &sizes, runs, inspection.as_ref()).ok_or_else(|| "nothing was run".into())
}

/// Measures the realistic mix.
pub(crate) fn measure_large(arguments: &PlacementArguments) -> Result<Large, Failure> {
    let nodes = arguments.nodes.unwrap_or(10_000);
    let replicas = arguments.replicas.unwrap_or(1_000_000);
    let sizes = Sizes { nodes, replicas, services: arguments.services, seed: arguments.seed };
    Large::measure(&sizes, arguments.runs.unwrap_or(1), arguments.changes).ok_or_else(|| "nothing was run".into())
}
