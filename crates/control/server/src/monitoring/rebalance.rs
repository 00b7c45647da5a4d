//! Scheduled rebalancing: the measured inputs of a search, and the policy that accepts its results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use icefield_api::{RebalanceProposal, RebalanceRequest, RebalanceStart};
use icefield_autoscale::seconds;
use icefield_cluster::State;
use icefield_cluster::reconcile::Forecasts;
use icefield_spec::{Millis, RebalanceRule, ServiceName};

use super::autoscale::max_replicas;
use super::now;
use crate::http::handlers::rebalance;
use crate::http::{ApiError, App, blocking};

/// Returns the measured usage of the services, and the further replicas that they are expected to need within `ahead`.
pub(crate) async fn outlook(app: &App, state: &State, ahead: Millis) -> Result<Forecasts, ApiError> {
    let service = |name: &ServiceName| state.spec.as_ref()?.services.get(name);
    let usage = {
        let uses = app.monitoring.uses.lock();
        uses.iter()
            .filter(|(name, _)| service(name).is_some())
            .map(|(name, own)| (name.clone(), own.used.cpu))
            .collect()
    };
    let growing: Vec<_> = {
        let autoscalers = app.monitoring.autoscalers.lock();
        // A service that is pinned or only gets recommendations will not grow into the reserved capacity.
        let acting = autoscalers.iter().filter(|(name, own)| !own.auto.recommend && state.scales.get(name).is_none());
        acting.filter_map(|(name, own)| Some((name.clone(), own.clone(), service(name)?.replicas))).collect()
    };
    let time = (now(app), app.monitoring.step.load(Ordering::Relaxed));
    let expected = blocking(move || {
        let more = growing.into_iter().map(|(name, autoscaler, replicas)| {
            (name, max_replicas(&autoscaler, replicas, time, seconds(ahead)).saturating_sub(replicas))
        });
        more.filter(|(_, more)| *more > 0).collect::<BTreeMap<_, _>>()
    });
    Ok(Forecasts { usage, expected: expected.await?, until: app.clock.now() + ahead })
}

/// Runs scheduled rebalancing under the spec's policy for one leader term.
#[tracing::instrument(name = "rebalance", skip_all)]
pub(super) async fn run(app: &Arc<App>) {
    let mut last = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let rule = app.group.state().await.spec.as_ref().and_then(|spec| spec.policy.rebalance);
        let Some(rule) = rule.filter(|rule| last.elapsed() >= rule.interval.duration()) else { continue };
        last = Instant::now();
        // A rollout or another change is in the way. The next round has the same chance.
        if let Err(failure) = round(app, rule).await {
            tracing::debug!(?failure, "skipped a scheduled rebalance");
        }
    }
}

async fn round(app: &App, rule: RebalanceRule) -> Result<(), ApiError> {
    let request = RebalanceRequest {
        // A tenth of the period, from one to five seconds.
        seconds: Some((rule.interval.get() / 10_000).clamp(1, 5)),
        moves: None,
        solver: Some(rule.solver),
        ahead: Some(Millis::new(2 * rule.interval.get())),
    };
    let mut proposal = rebalance::search(app, request.clone(), 1).await?;
    if !is_worth_its_moves(&proposal, rule) {
        // Search again with only the moves that free capacity for the reservations.
        proposal = rebalance::search(app, RebalanceRequest { seconds: Some(1), moves: Some(0), ..request }, 1).await?;
    }
    let state = app.state().await?;
    let RebalanceProposal { version, changes, reservations, .. } = proposal;
    if changes.is_empty() && reservations.is_empty() && state.reservations.is_empty() {
        return Ok(());
    }
    let command = rebalance::start_command(app, state, RebalanceStart { version, changes, reservations }).await?;
    if let Err(error) = app.group.propose(command).await {
        tracing::warn!(throttled = true, %error, "cannot commit a scheduled rebalance");
    }
    Ok(())
}

fn is_worth_its_moves(proposal: &RebalanceProposal, rule: RebalanceRule) -> bool {
    proposal.changes.is_empty() || proposal.before - proposal.after >= f64::from(rule.min_gain)
}
