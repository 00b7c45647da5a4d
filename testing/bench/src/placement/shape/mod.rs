//! The workloads of Kubernetes' scheduler_perf, one in each file: the nodes, the services, and the part that is timed.

mod affinity;
mod basic;
mod batches;
mod churn;
mod daemon;
mod preemption;
mod spread;
mod unschedulable;

use clap::ValueEnum;

use super::run::ShapeRun;
use super::sizes::Sizes;
use super::timed_engine::TimedEngine;

/// A workload of scheduler_perf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shape {
    /// Services that need only CPU and memory
    Basic,
    /// Services that are spread over zones with a limited skew
    Spread,
    /// Services that must share a zone or node with others, or must not
    Affinity,
    /// High-priority services that preempt low-priority ones
    Preemption,
    /// Batches of replicas, while nodes come and go and services are scaled and removed
    Churn,
    /// Batches of replicas, while others are unschedulable
    Unschedulable,
    /// Services with one replica on each node
    Daemon,
}

impl Shape {
    /// Returns the shape's name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Basic => "basic",
            Self::Spread => "spread",
            Self::Affinity => "affinity",
            Self::Preemption => "preemption",
            Self::Churn => "churn",
            Self::Unschedulable => "unschedulable",
            Self::Daemon => "daemon",
        }
    }

    /// Returns a description of the timed part.
    pub(crate) fn measures(self) -> &'static str {
        match self {
            Self::Basic | Self::Spread | Self::Affinity => "placing all replicas at once; feeding is extra",
            Self::Preemption => "preempting low-priority replicas on full nodes: feed, solve and accept",
            Self::Churn => "placing batches of 500 under node and service churn: feed, solve and accept",
            Self::Unschedulable => {
                "placing batches of 500 while a tenth of all replicas is unschedulable: feed, solve and accept"
            }
            Self::Daemon => "placing one replica of each daemon on each node: node selection, feed and solve",
        }
    }

    /// Returns the goal, in replicas per second.
    pub(crate) fn goal(self) -> f64 {
        match self {
            Self::Basic | Self::Spread => 200_000.0,
            Self::Affinity | Self::Preemption | Self::Churn | Self::Unschedulable | Self::Daemon => 50_000.0,
        }
    }

    /// Returns the default number of nodes, which is that of the largest case in scheduler_perf.
    pub(crate) fn nodes(self) -> u32 {
        if self == Self::Daemon { 15_000 } else { 5_000 }
    }

    /// Returns the default number of replicas.
    pub(crate) fn replicas(self, nodes: u32) -> u32 {
        if self == Self::Daemon { nodes } else { 50_000 }
    }

    /// Runs the shape once.
    pub(crate) fn run(self, sizes: &Sizes) -> ShapeRun {
        match self {
            Self::Basic => cold(basic::fleet(sizes)),
            Self::Spread => cold(spread::fleet(sizes)),
            Self::Affinity => cold(affinity::fleet(sizes)),
            Self::Preemption => preemption::run(sizes),
            Self::Churn => churn::run(sizes, false),
            Self::Unschedulable => unschedulable::run(sizes, false),
            Self::Daemon => daemon::run(sizes),
        }
    }

    /// Runs a shape with batches once more and checks the placement after every batch. Returns `None` for other shapes.
    pub(crate) fn inspect(self, sizes: &Sizes) -> Option<ShapeRun> {
        match self {
            Self::Churn => Some(churn::run(sizes, true)),
            Self::Unschedulable => Some(unschedulable::run(sizes, true)),
            Self::Basic | Self::Spread | Self::Affinity | Self::Preemption | Self::Daemon => None,
        }
    }
}

/// Places everything at once. Only the decision is timed.
fn cold(fleet: super::fleet::InitialFleet) -> ShapeRun {
    let mut engine = TimedEngine::new(fleet);
    engine.solve();
    let timings = engine.take_timings();
    ShapeRun::new(&mut engine, timings, timings.solve, timings.placed, true)
}

#[cfg(test)]
mod tests;
