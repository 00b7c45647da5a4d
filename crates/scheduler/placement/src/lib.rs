//! Placement: decides which replica runs on which node, with which ports, and explains why.
//!
//! An [`Engine`] is fed the desired state and the facts: [`Demand`]s, [`Host`]s, quotas, the [`Objective`] and the
//! current [`Placement`]. [`Engine::solve`] then returns a [`Solution`]. The engine reads no clock and no randomness. Its
//! answer depends only on what it was fed, not on the order of feeding or on earlier answers.
//!
//! # Hard rules
//!
//! A hard rule admits a node or refuses it. Most apply both to a replica that arrives on a node and to one that is already
//! there. A replica that breaks such a rule must leave its node.
//!
//! | rule | applies to | requirement |
//! |---|---|---|
//! | lost, draining | all | such a node has no replicas, except that a lost one keeps those with [`Demand::survives_loss`] |
//! | cordoned, suspect, full disk | arriving | such a node takes no further replicas |
//! | taint | all | the service tolerates every taint of the node |
//! | driver, user | all | the node's agent has the driver, and allows the system user, that the service needs |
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
//! | tie | all | a replica with a volume, or of a daemon, is on one certain node |
//!
//! Rules that count a service's replicas count those of all its revisions. A replica that moves needs the resources in
//! [`Objective::transient`] on both nodes.
//!
//! # Order of placement
//!
//! A running replica is moved only if it breaks a hard rule, and not just because another node is better. Unplaced
//! replicas are placed group by group: higher priorities first, then services that others must be kept with, then replicas
//! that few nodes can take, then large ones.
//!
//! A replica that finds no room preempts replicas of lower priority. It does so on the node where that does the least
//! harm: where the evicted replicas have the lowest priorities, then where they are the fewest, then the smallest. Evicted
//! replicas are placed elsewhere if possible.
//!
//! If a replica is still unplaced only because of where others are, the engine looks for room by moving those: first by a
//! short search, then, if there are few enough combinations, by trying all of them. So with a few dozen replicas it finds
//! a placement in practically every case where one exists. In fleets of more than 500 nodes or 5,000 replicas this would
//! take longer than a decision may; there, replicas without room wait until some becomes free.
//!
//! # Points
//!
//! Among the nodes that are admitted, the one with the most points wins. Points are negated costs: they say how much a
//! replica on this node adds to the cost of the whole placement. So the same measure serves to place a replica, to explain
//! its place and to improve the whole.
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
//! - **Layout.** A node costs its fullness × the share that its replicas take of it × its size relative to the largest
//!   node. Replicas of packed services count negatively, and those with layout `any` not at all. This comes to less than
//!   one point for a whole node, so it only decides between nodes that are otherwise equal.
//! - **Moves.** A replica that does not stay costs its `move_cost`. Only [`Engine::improve`] takes this into account.
//!
//! Among nodes with equal points, the first by name wins.
//!
//! # Performance
//!
//! The engine keeps all facts as numbers, in a working copy that follows every change. It makes each decision in this copy,
//! reads off the result and undoes it. Identical replicas share one evaluation of the nodes: a tree of heaps yields the
//! best node for each replica in turn. For one or two replicas, the engine keeps the nodes sorted by fullness for each
//! replica size that was asked for (a *ladder*), so that a small change in a large fleet looks at few nodes.
//!
//! [`Engine::improve`] translates the state into numbers for the search in `icefield-optimizer`. It carries out the layout that
//! the search finds, without the moves that gain nothing, if every rule admits it. It can be stopped at any time. With a
//! step limit and one thread, its result depends only on what the engine was fed.
//!
//! # Words
//!
//! - **gang**: a service whose unplaced replicas are placed all at once, or not at all.
//! - **reservation**: room on a node that is kept for one replica which a forecast expects.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod demand;
mod engine;
mod explanation;
mod host;
mod objective;
mod outcome;
mod placement;
mod replica;
mod rules;

#[cfg(test)]
mod examples;
// Unit tests and integration tests share the helpers that build fleets. Those import `icefield_placement` by name.
#[cfg(test)]
extern crate self as icefield_placement;
#[cfg(test)]
#[path = "../tests/engine/fleet.rs"]
mod fleet;

pub use demand::{Demand, driver_of};
pub use engine::{Cost, Effort, Engine, Improvement, Progress, SolverResult};
pub use explanation::{Alternative, Exclusion, Explanation, ScorePart};
pub use host::{Schedulability, Host};
pub use icefield_optimizer::{Annealing, Solver};
pub use objective::{Balance, Distances, Moves, Objective, Weight};
pub use outcome::{Change, ChangeKind, Solution, Unplaced};
pub use placement::{Assignment, Placement};
pub use replica::{InvalidReplica, ReplicaId};
