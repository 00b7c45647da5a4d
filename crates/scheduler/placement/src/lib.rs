//! Placement: decides which replica runs on which node, with which ports, and explains why.
//!
//! An [`Engine`] takes the desired and observed state: [`Demand`]s, [`Host`]s, quotas, the [`Objective`] and the current [`Placement`].
//! [`Engine::solve`] then returns a [`Solution`]. The engine is deterministic: it uses no clock or randomness, and its result depends only
//! on the current inputs, not on update order or earlier results.
//!
//! # Hard rules
//!
//! A hard rule filters nodes. Most apply both when a replica is scheduled and while it runs; a running replica that violates such a rule is
//! evicted. The others apply only on arrival, because a failure elsewhere or a lowered quota can break them, and should not stop more replicas.
//!
//! | rule | applies to | requirement |
//! |---|---|---|
//! | lost, draining | all | such a node has no replicas, except that a lost one keeps those with [`Demand::survives_loss`] |
//! | cordoned, suspect, full disk, unreadable config | arriving | such a node takes no further replicas |
//! | taint | all | the service tolerates every taint of the node |
//! | no server | all | the node is no server, if the namespace has `isolation = "vm"` |
//! | driver, user | all | the node's agent has the driver, and allows the system user, that the service needs |
//! | driver check | new ones | that driver has passed its self-test |
//! | architecture | all | the images and closures exist for the node's system type |
//! | require | all | the node's labels meet the service's conditions |
//! | quota | arriving | the namespace's replicas stay within its quota, in number and in resources |
//! | resources | all | the node has what its replicas need together, beyond what it keeps in reserve |
//! | ports | all | fixed ports are free, and the range has enough free ports for the dynamic ones |
//! | affinity | all, once everything is placed | a replica of the other service is near |
//! | anti-affinity | all, and both services | no replica of the other service is near |
//! | one per node | all | at most one replica of the service is on the node |
//! | `max` of a spread | all | each domain has at most this many replicas |
//! | `max_skew` of a spread | arriving | no domain has more than this many replicas above the domain with the fewest |
//! | `min_domains` of a spread | all | once all replicas are placed, they are in at least this many domains |
//! | gang | arriving | all unplaced replicas of the service's revision find a node, and nothing is evicted unless they do |
//! | pin | all | a replica with a volume, or of a daemon, is on one certain node |
//!
//! Rules that count a service's replicas count those of all its revisions. A replica that moves needs the resources in
//! [`Objective::transient`] on both nodes.
//!
//! # Order of placement
//!
//! A running replica moves only if it violates a hard rule, never just because another node is better: each move restarts a process.
//! Pending replicas are placed group by group. Higher priorities come first, so that they need not preempt what was just placed; then
//! affinity targets, which their dependents need; then replicas with few feasible nodes, and large ones, because the others still fit
//! into what those leave (first-fit decreasing).
//!
//! A replica that does not fit preempts lower-priority replicas on the node where that is least disruptive: lowest victim priority first,
//! then fewest victims, then smallest. Victims are rescheduled if possible.
//!
//! If a replica is still pending only because of fragmentation, the engine repacks other replicas: first with a short local search, then
//! exhaustively if the problem is small enough. With a few dozen replicas, it finds a placement in practically every case where one exists.
//! Beyond 500 nodes or 5,000 replicas this would take too long, so such replicas stay pending until capacity frees up.
//!
//! # Scoring
//!
//! The feasible node with the highest score wins. Scores are negated costs, in points: they measure how much a replica on that node adds to
//! the cost of the whole placement. The same measure is therefore used to schedule, explain and optimize.
//!
//! - **Evenness.** Each replica of the service in the same domain costs the next one there 128 points under the first
//!   `spread`, 64 under the second, and so on by halves, or the spread's `weight`. A node without the label counts as if
//!   all the service's replicas were in its domain.
//! - **Prefer.** Each matching preference gives its weight. So one replica more or less under the first spread outweighs
//!   any single preference; under the second, a preference above 64 outweighs one replica.
//! - **Traffic.** Each MiB per second of `talks_to` that stays on a node gives a point, to replicas of both services. The
//!   part that stays on a node is the smaller of the two services' shares of their replicas there.
//! - **Reserve.** Each unit that is used of a soft reserve costs points.
//! - **Balance.** Each free unit of one resource costs points if too little of another resource is free with it.
//! - **Layout.** A node costs its utilization × the share that its replicas take of it × its size relative to the largest
//!   node. Replicas of packed services count negatively, and those with layout `any` not at all. This comes to less than
//!   one point for a whole node, so it only decides between nodes that are otherwise equal.
//! - **Moves.** A replica that does not stay costs its `move_cost`. Only [`Engine::improve`] takes this into account.
//!
//! Ties are broken by node name, so that a new leader decides as the old one did.
//!
//! # Performance
//!
//! The engine keeps an indexed working copy that is updated incrementally. Each scheduling pass runs on this copy and is rolled back once
//! the result is read. Identical replicas share one evaluation of the nodes: a tree of heaps yields the best node for each replica in turn.
//! For one or two replicas, a *fit index* per replica size keeps the nodes sorted by utilization, so that a small change in a large fleet
//! visits few nodes.
//!
//! [`Engine::improve`] lowers the state to a problem for `icefield-optimizer`. It drops moves that gain nothing from the resulting layout,
//! and applies it if all rules hold. It can be stopped at any time, and is deterministic with a step budget and one thread.
//!
//! # Terminology
//!
//! - **gang**: a service whose unplaced replicas are placed all at once, or not at all.
//! - **reservation**: capacity on a node that is kept for one replica which a forecast expects.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod demand;
mod engine;
mod host;
mod objective;
mod outcome;
mod rules;
mod usage;

#[cfg(test)]
mod examples;
// Unit tests and integration tests share the helpers that build fleets. Those import `icefield_placement` by name.
#[cfg(test)]
extern crate self as icefield_placement;
#[cfg(test)]
#[allow(unreachable_pub, reason = "as a dependency, that crate would bring a second copy of this one")]
#[path = "../../../../testing/placement-checker/src/fleet.rs"]
mod fleet;

pub use demand::Demand;
pub use engine::{Cost, Effort, Engine, Improvement, Progress, SolverResult};
pub use host::{Host, Schedulability};
pub use icefield_optimizer::{Annealing, Solver};
pub use icefield_plan::{
    Alternative, Assignment, Change, ChangeKind, Exclusion, Explanation, InvalidReplica, Placement, ReplicaId,
    RuleKind, ScorePart,
};
pub use objective::{Balance, Distances, Moves, Objective, Weight};
pub use outcome::{Solution, Unplaced};
