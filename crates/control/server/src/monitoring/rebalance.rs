//! Scheduled rebalancing: the measured inputs of a search, and the policy that accepts its results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use icefield_api::{ErrorCode, Reservation};
use icefield_api::{RebalanceProposal, RebalanceRequest, RebalanceStart};
use icefield_autoscale::seconds;
use icefield_cluster::reconcile::{Forecasts, Search, check, propose};
use icefield_cluster::state::RebalanceStep;
use icefield_cluster::{Command, State};
use icefield_ising::Bifurcation;
use icefield_placement::{Annealing, Solver};
use icefield_spec::{Millis, RebalanceRule, ServiceName, SolverChoice, Spec};

use super::autoscale::max_replicas;
use super::now;
use crate::blocking::blocking;
use crate::error::ApiError;
use crate::monitoring::Monitoring;

/// Returns the measured usage of the services, and the further replicas that they are expected to need within `ahead`.
pub(crate) async fn outlook(monitoring: &Monitoring, state: &State, ahead: Millis) -> Result<Forecasts, ApiError> {
    let service = |name: &ServiceName| state.spec.as_ref()?.services.get(name);
    let usage = {
        let uses = monitoring.uses.lock();
        uses.iter()
            .filter(|(name, _)| service(name).is_some())
            .map(|(name, own)| (name.clone(), own.used.cpu))
            .collect()
    };
    let growing: Vec<_> = {
        let autoscalers = monitoring.autoscalers.lock();
        // A service that is pinned or only gets recommendations will not grow into the reserved capacity.
        let acting = autoscalers.iter().filter(|(name, own)| !own.auto.recommend && state.scales.get(name).is_none());
        acting.filter_map(|(name, own)| Some((name.clone(), own.clone(), service(name)?.replicas))).collect()
    };
    let time = (now(&monitoring.context), monitoring.step.load(Ordering::Relaxed));
    let expected = blocking(move || {
        let more = growing.into_iter().map(|(name, autoscaler, replicas)| {
            (name, max_replicas(&autoscaler, replicas, time, seconds(ahead)).saturating_sub(replicas))
        });
        more.filter(|(_, more)| *more > 0).collect::<BTreeMap<_, _>>()
    });
    Ok(Forecasts { usage, expected: expected.await?, until: monitoring.context.clock.now() + ahead })
}

/// Runs scheduled rebalancing under the spec's policy for one leader term.
#[tracing::instrument(name = "rebalance", skip_all)]
pub(super) async fn run(monitoring: &Arc<Monitoring>) {
    let mut last = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let rule = monitoring.context.group.state().await.spec.as_ref().and_then(|spec| spec.policy.rebalance);
        let Some(rule) = rule.filter(|rule| last.elapsed() >= rule.interval.duration()) else { continue };
        last = Instant::now();
        // A rollout or another change is in the way. The next round has the same chance.
        if let Err(failure) = round(monitoring, rule).await {
            tracing::debug!(?failure, "skipped a scheduled rebalance");
        }
    }
}

async fn round(monitoring: &Monitoring, rule: RebalanceRule) -> Result<(), ApiError> {
    let request = RebalanceRequest {
        // A tenth of the period, from one to five seconds.
        seconds: Some((rule.interval.get() / 10_000).clamp(1, 5)),
        moves: None,
        solver: Some(rule.solver),
        ahead: Some(Millis::new(2 * rule.interval.get())),
    };
    let mut proposal = search(monitoring, request.clone(), 1).await?;
    if !is_worth_its_moves(&proposal, rule) {
        // Search again with only the moves that free capacity for the reservations.
        proposal = search(monitoring, RebalanceRequest { seconds: Some(1), moves: Some(0), ..request }, 1).await?;
    }
    let state = monitoring.context.state().await?;
    let RebalanceProposal { version, changes, reservations, .. } = proposal;
    if changes.is_empty() && reservations.is_empty() && state.reservations.is_empty() {
        return Ok(());
    }
    let command = start_command(monitoring, state, RebalanceStart { version, changes, reservations }).await?;
    if let Err(error) = monitoring.context.group.propose(command).await {
        tracing::warn!(throttled = true, %error, "cannot commit a scheduled rebalance");
    }
    Ok(())
}

fn is_worth_its_moves(proposal: &RebalanceProposal, rule: RebalanceRule) -> bool {
    proposal.changes.is_empty() || proposal.before - proposal.after >= f64::from(rule.min_gain)
}

/// Searches for a better layout with `threads` threads, or one for each solver if that is more.
pub(crate) async fn search(
    monitoring: &Monitoring,
    request: RebalanceRequest,
    threads: usize,
) -> Result<RebalanceProposal, ApiError> {
    const DEFAULT: u64 = 5;
    let RebalanceRequest { seconds, moves, solver, ahead } = request;
    let seconds = seconds.unwrap_or(DEFAULT);
    let ahead = ahead.unwrap_or_default();
    if !(1..=RebalanceRequest::MAX_SECONDS).contains(&seconds) {
        let longest = RebalanceRequest::MAX_SECONDS;
        return Err(ApiError::invalid(format!(
            "invalid search time of {seconds} seconds: must be from 1 to {longest}"
        )));
    }
    check_ahead(ahead)?;
    // Only one search runs at a time, because each may use all CPUs.
    let Ok(search_lock) = Arc::clone(&monitoring.search_lock).try_lock_owned() else {
        return Err(conflict("a rebalance search is already running; try again when it has finished"));
    };
    let state = monitoring.context.state().await?;
    let outlook = outlook(monitoring, &state, ahead).await?;
    let shutdown_signal = monitoring.context.shutdown_signal.clone();
    let start = Instant::now();
    let time = Duration::from_secs(seconds);
    let proposal = blocking(move || {
        // The lock is held until the search has ended, even if the client has gone.
        let _search_lock = search_lock;
        let spent = || start.elapsed().as_secs_f64() / time.as_secs_f64();
        let stop = || *shutdown_signal.borrow() || start.elapsed() >= time;
        let solvers = solvers(solver.unwrap_or_default());
        propose(&state, &Search { solvers, forecasts: &outlook, moves, threads, stop: &stop, spent: &spent })
    });
    proposal.await?.map_err(conflict)
}

/// Returns the placement solvers to run for `choice`. The first one wins ties.
fn solvers(choice: SolverChoice) -> &'static [&'static dyn Solver] {
    match choice {
        SolverChoice::Auto => &[&Annealing, &Bifurcation],
        SolverChoice::Search => &[&Annealing],
        SolverChoice::Bifurcation => &[&Bifurcation],
    }
}

pub(crate) fn check_ahead(ahead: Millis) -> Result<(), ApiError> {
    if ahead > RebalanceRequest::MAX_HORIZON {
        return Err(ApiError::invalid(format!(
            "invalid forecast horizon (ahead) {ahead}: must be at most {}",
            RebalanceRequest::MAX_HORIZON
        )));
    }
    Ok(())
}

/// Checks a proposal, and returns the command that starts it.
pub(crate) async fn start_command(
    monitoring: &Monitoring,
    state: Arc<icefield_cluster::State>,
    RebalanceStart { version: seen, changes, reservations }: RebalanceStart,
) -> Result<Command, ApiError> {
    if seen < state.basis {
        let message =
            "the spec, the nodes or the placement have changed since this was proposed; run the rebalance again";
        return Err(conflict(message));
    }
    let at = monitoring.context.clock.now();
    let is_possible = |own: &Reservation| {
        let is_declared =
            |spec: &Spec| spec.services.contains_key(&own.service) && spec.fleet_node(own.node.as_str()).is_some();
        own.until <= at + RebalanceRequest::MAX_HORIZON && state.spec.as_deref().is_some_and(is_declared)
    };
    if reservations.len() > Reservation::MAX || !reservations.iter().all(is_possible) {
        let max = Reservation::MAX;
        let furthest = RebalanceRequest::MAX_HORIZON;
        let message = format!(
            "invalid reservations: at most {max} are allowed, only for declared services and nodes, and for at most {furthest}"
        );
        return Err(ApiError::invalid(message));
    }
    let changes = blocking(move || check(&state, &changes)).await?.map_err(conflict)?;
    Ok(Command::Rebalance { at, step: RebalanceStep::Start { seen, changes, reservations } })
}

pub(crate) fn conflict(message: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Conflict, message.to_string())
}
