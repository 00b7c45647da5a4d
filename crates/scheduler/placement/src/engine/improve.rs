mod portfolio;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt;

use icefield_optimizer::{self as search, Solver};

use self::portfolio::Portfolio;
use super::eviction_reason::{EvictionReason, Evictions};
use super::id::{NodeId, ReplicaKey, ServiceId};
use super::lower::{Lowered, Purpose, lower};
use super::service::Binding;
use super::state::State;
use crate::rules::POINT;
use crate::{Change, Unplaced};

/// The settings and limits of the search for a better placement.
#[derive(Clone, Copy)]
pub struct Effort<'a> {
    /// The RNG seed.
    pub seed: u64,
    /// The number of threads.
    pub threads: usize,
    /// The step budget; `None` to search until `stop` returns true. With a step budget and one thread, the search is deterministic.
    pub steps: Option<u64>,
    /// The maximum number of replicas that may move; `None` for no limit.
    pub moves: Option<usize>,
    /// Returns true when the search must stop. Every thread calls it often.
    pub stop: &'a (dyn Fn() -> bool + Sync),
    /// Returns the elapsed fraction of the time budget, from 0 to 1, so that the search can converge in time.
    pub spent: Option<&'a (dyn Fn() -> f64 + Sync)>,
}

impl fmt::Debug for Effort<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, threads, steps, moves, .. } = self;
        let mut shown = f.debug_struct("Effort");
        shown.field("seed", seed).field("threads", threads).field("steps", steps).field("moves", moves);
        shown.finish_non_exhaustive()
    }
}

/// The cost of a whole placement, including its moves, in billionths of a point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Cost(pub i64);

impl Cost {
    /// Returns the cost in points.
    pub fn points(self) -> f64 {
        self.0 as f64 / POINT as f64
    }
}

/// The progress of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The cost of the best placement so far.
    pub cost: Cost,
    /// The number of candidate moves evaluated.
    pub steps: u64,
}

/// The result of a search for a better placement.
#[derive(Debug, Clone, PartialEq)]
pub struct Improvement {
    /// The changes that lead to the best placement found, ordered by service and index. They include those that
    /// [`Engine::solve`](crate::Engine::solve) would make.
    pub changes: Vec<Change>,
    /// The unschedulable replicas.
    pub unplaced: Vec<Unplaced>,
    /// The cost of the placement that [`Engine::solve`](crate::Engine::solve) leads to.
    pub before: Cost,
    /// The cost of the placement after `changes`.
    pub after: Cost,
    /// The number of candidate moves evaluated by all solvers.
    pub steps: u64,
    /// The result of each solver, in the order in which they were given.
    pub results: Vec<SolverResult>,
    /// The solver whose placement `changes` leads to; `None` if none found a better one.
    pub winner: Option<&'static str>,
}

/// The result of one of the solvers that ran in parallel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SolverResult {
    /// The solver's name.
    pub solver: &'static str,
    /// The cost of its placement, within the limit of moves; `None` if the placement was rejected. A solver that found nothing better has
    /// the cost [`Improvement::before`].
    pub cost: Option<Cost>,
    /// The number of replicas that its placement moves, beyond what [`Engine::solve`](crate::Engine::solve) does.
    pub moves: usize,
}

/// The costs and solver results of an optimization run: an [`Improvement`] without the list of changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Gain {
    pub(super) before: Cost,
    pub(super) after: Cost,
    pub(super) steps: u64,
    pub(super) results: Vec<SolverResult>,
    pub(super) winner: Option<&'static str>,
}

/// Moves placed replicas to the best valid layout that a solver finds within the limits of `effort`, and adds the reasons
/// to `evictions`. Only the first solver reports to `progress`.
pub(super) fn improve(
    state: &mut State,
    solvers: &[&dyn Solver],
    effort: &Effort<'_>,
    evictions: &mut Evictions,
    progress: &mut dyn FnMut(&Progress),
) -> Gain {
    let refused = |solver: &&dyn Solver| SolverResult { solver: solver.name(), cost: None, moves: 0 };
    let mut gain = Gain { results: solvers.iter().map(refused).collect(), ..Gain::default() };
    let Some(lowered) = lower(state, Purpose::Improve) else { return gain };
    let Lowered { problem, layout, unit, .. } = &lowered;
    let cost = |cost: search::Cost| Cost(cost.amount.saturating_mul(*unit));
    let Some(portfolio) = Portfolio::new(problem, layout) else { return gain };
    gain.before = cost(portfolio.start_cost());
    gain.after = gain.before;
    let mut on_progress = |seen: &search::Progress| progress(&Progress { cost: cost(seen.cost), steps: seen.steps });
    let entries = portfolio.run(solvers, effort, &mut on_progress);
    gain.steps = entries.iter().map(|entry| entry.steps).fold(0, u64::saturating_add);
    let mut better = Vec::new();
    for (at, entry) in entries.into_iter().enumerate() {
        let Some((found, after)) = entry.layout else { continue };
        gain.results[at].cost = Some(cost(after).min(gain.before));
        if cost(after) < gain.before {
            gain.results[at].moves = layout.iter().zip(&found).filter(|(before, after)| before != after).count();
            better.push((cost(after), at, found));
        }
    }
    better.sort_by_key(|(after, at, _)| (*after, *at));
    // Losers are tried too, so that no result shows the cost of a layout that the engine would reject.
    let mut candidates = Vec::new();
    for (rank, (after, at, found)) in better.into_iter().enumerate() {
        if rank == 0 || can_apply(state, &lowered, &found) {
            candidates.push((after, at, found));
        } else {
            gain.results[at] = refused(&solvers[at]);
        }
    }
    for (after, at, found) in candidates {
        if apply(state, &lowered, &found, evictions, &EvictionReason::Rebalanced) {
            gain.after = after;
            gain.winner = Some(solvers[at].name());
            break;
        }
        gain.results[at] = refused(&solvers[at]);
    }
    gain
}

/// True if [`apply`] accepts the layout. The state is the same afterwards.
fn can_apply(state: &mut State, lowered: &Lowered, layout: &[Option<u32>]) -> bool {
    let savepoint = state.savepoint();
    let is_accepted = apply(state, lowered, layout, &mut Evictions::new(), &EvictionReason::Rebalanced);
    state.undo_to(savepoint);
    is_accepted
}

/// Returns `better` without the moves that gain nothing, and its cost. If more than `max` moves are left, those that
/// gain least are reverted too. Returns `None` if that does not get down to `max` moves.
fn pruned(
    problem: &search::Problem,
    layout: &[Option<u32>],
    better: &[Option<u32>],
    max: usize,
) -> Option<(Vec<Option<u32>>, search::Cost)> {
    let mut state = search::State::new(problem, better).ok()?;
    let moved = (0..).zip(layout.iter().zip(better)).filter(|(_, (before, after))| before != after);
    let mut homes: BTreeMap<u32, u32> = moved.filter_map(|(at, (before, _))| Some((at, (*before)?))).collect();
    let mut moves = homes.len();
    // Reverting one move can make it possible or cheaper to revert another, so repeat this until nothing changes.
    loop {
        let priced =
            homes.iter().filter_map(|(at, current_node)| Some(Reverse((state.shift(*at, *current_node)?, *at))));
        let mut back: BinaryHeap<Reverse<(i64, u32)>> = priced.collect();
        let before = moves;
        while let Some(Reverse((price, at))) = back.pop() {
            if price > 0 && moves <= max {
                break;
            }
            let current_node = homes[&at];
            match state.shift(at, current_node) {
                Some(now) if now > price => back.push(Reverse((now, at))),
                Some(_) => {
                    state.take(at);
                    state.put(at, current_node);
                    homes.remove(&at);
                    moves -= 1;
                }
                None => {}
            }
        }
        if moves == before {
            break;
        }
    }
    (moves <= max).then(|| (state.layout(), state.cost()))
}

/// Changes the state to `layout` if that violates no rule, and else leaves it unchanged. Returns true if it was changed.
pub(super) fn apply(
    state: &mut State,
    lowered: &Lowered,
    layout: &[Option<u32>],
    evictions: &mut Evictions,
    reason: &EvictionReason,
) -> bool {
    let savepoint = state.savepoint();
    let node = |at: u32| lowered.nodes[at as usize];
    let moved = lowered.replicas.iter().zip(lowered.layout.iter().zip(layout));
    let moved: Vec<(ReplicaKey, Option<NodeId>)> =
        moved.filter(|(_, (before, after))| before != after).map(|(key, (_, after))| (*key, after.map(node))).collect();
    let mut bindings: BTreeMap<ReplicaKey, Binding> = BTreeMap::new();
    for (key, _) in &moved {
        if let Some(binding) = state.unbind(*key) {
            state.hold_transient_if_current(*key, binding.node);
            bindings.insert(*key, binding);
        }
    }
    let placed = moved.iter().all(|(key, to)| to.is_none_or(|to| put_if_ports_are_free(state, *key, to)));
    if !placed || !moved.iter().all(|(key, _)| satisfies_hard_rules(state, *key)) || !preserves_affinity(state, &moved)
    {
        state.undo_to(savepoint);
        return false;
    }
    for key in bindings.keys() {
        evictions.entry(*key).or_insert_with(|| reason.clone());
    }
    true
}

/// True if all affinities with the moved services still hold.
fn preserves_affinity(state: &State, moved: &[(ReplicaKey, Option<NodeId>)]) -> bool {
    let services: BTreeSet<ServiceId> = moved.iter().map(|(key, _)| key.service).collect();
    let dependents = services.iter().flat_map(|service| &state.world.service(*service).referenced_by);
    dependents.collect::<BTreeSet<_>>().into_iter().all(|dependent| {
        let service = state.world.service(*dependent);
        service.replicas.iter().all(|replica| {
            let group = &service.groups[replica.group as usize];
            replica.binding.as_ref().is_none_or(|binding| !group.violates_affinity(state, binding.node))
        })
    })
}

fn put_if_ports_are_free(state: &mut State, key: ReplicaKey, node: NodeId) -> bool {
    let Some(group) = state.world.group_of(key).cloned() else { return false };
    let ports = state.ports(node);
    let free = group.fixed.iter().all(|port| ports.owner(*port).is_none());
    if !free || ports.free_excluding(&group.fixed) < group.dynamic {
        return false;
    }
    state.put(key, node, &[]);
    true
}

/// True if a replica violates no rule where it is.
pub(super) fn satisfies_hard_rules(state: &mut State, key: ReplicaKey) -> bool {
    let Some(group) = state.world.group_of(key).cloned() else { return false };
    let savepoint = state.savepoint();
    let Some(binding) = state.unbind(key) else { return true };
    let content = group.passes_hard_rules(state, binding.node);
    state.undo_to(savepoint);
    content
}
