//! Runs the PromQL queries of services once per sampling interval.
//!
//! This is a task of its own, so that a slow Prometheus delays no other metric. The results for `auto()` go into the history, where
//! forecasts and replays find them like any other load. Those for canaries become observations, on which the reconciler decides.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use icefield_api::{Condition, ConditionKind, RolloutPhase, RolloutState, Severity};
use icefield_cluster::State;
use icefield_cluster::observe::{CheckOutcome, FindingSource};
use icefield_metrics::recorder::{Frame, Subject};
use icefield_spec::{Name, Query, Revision, Service, ServiceName, Spec};

use super::instant::{QueryError, evaluate};
use crate::context::set_findings;
use crate::monitoring::Monitoring;

/// The number of services whose queries run at a time.
const CONCURRENCY: usize = 8;
/// The number of sampling intervals for which a result is used, and for which a failure raises no condition.
const GRACE_STEPS: u32 = 2;

/// The latest results of the queries in autoscaling targets.
#[derive(Debug, Default)]
pub(in crate::monitoring) struct QueryResults(BTreeMap<ServiceName, (Instant, Vec<(Name, f32)>)>);

impl QueryResults {
    /// Adds the results to the rows of their services, and forgets outdated ones. `step` is the sampling interval in seconds.
    pub(in crate::monitoring) fn add_to(&mut self, frame: &mut Frame, step: u32) {
        self.0.retain(|_, (received, _)| received.elapsed() < Duration::from_secs(step.into()) * GRACE_STEPS);
        for (service, (_, results)) in &self.0 {
            if let Some(row) = frame.rows.get_mut(&Subject::Service(service).key()) {
                row.columns.extend(results.iter().map(|(name, value)| (column(name), vec![*value])));
            }
        }
    }
}

/// Returns the column of the history that has the results of a query. It has no dot, so that a service's own metrics cannot displace it.
pub(in crate::monitoring) fn column(query: &Name) -> String {
    format!("query-{query}")
}

/// Runs the queries for one leader term.
#[tracing::instrument(name = "prometheus_queries", skip_all)]
pub(in crate::monitoring) async fn run(monitoring: &Arc<Monitoring>) {
    let mut failing_since = BTreeMap::new();
    let mut last = Instant::now();
    loop {
        // A shorter interval takes effect within a second.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let step = Duration::from_secs(monitoring.step.load(Ordering::Relaxed).into());
        if last.elapsed() < step {
            continue;
        }
        last = Instant::now();
        let state = monitoring.context.group.state().await;
        let Some(spec) = state.spec.as_deref() else { continue };
        let rounds = Vec::from_iter(spec.services.iter().filter_map(|(name, service)| {
            let revision = if service.has_queries() { state.services.get(name)?.target } else { return None };
            Some(Round { monitoring, state: &state, spec, name, service, revision }.run())
        }));
        let failures: Vec<Vec<Failure>> = stream::iter(rounds).buffered(CONCURRENCY).collect().await;
        let before = std::mem::take(&mut failing_since);
        let mut conditions = Vec::new();
        for failures in failures {
            let Some(service) = failures.first().map(|failure| failure.service.clone()) else { continue };
            let since = before.get(&service).copied().unwrap_or(last);
            let lasting = failures.iter().find(|failure| since.elapsed() >= failure.grace.max(step * GRACE_STEPS));
            conditions.extend(lasting.map(Failure::condition));
            failing_since.insert(service, since);
        }
        set_findings(&monitoring.context, FindingSource::Queries, conditions).await;
    }
}

/// A query without a usable result.
struct Failure {
    service: ServiceName,
    /// The name of the query, and what is wrong.
    cause: String,
    consequence: &'static str,
    /// The time for which this is normal: a new replica has to be discovered and scraped first.
    grace: Duration,
}

impl Failure {
    fn condition(&self) -> Condition {
        let Self { service, cause, consequence, .. } = self;
        let message = format!("{service} {consequence}: {cause}");
        Condition::new(ConditionKind::QueryFailing, Severity::Ticket, format!("service/{service}"), message)
    }
}

/// One evaluation of all queries of a service.
struct Round<'a> {
    monitoring: &'a Monitoring,
    state: &'a State,
    spec: &'a Spec,
    name: &'a ServiceName,
    service: &'a Service,
    revision: Revision,
}

impl Round<'_> {
    async fn run(self) -> Vec<Failure> {
        let mut failures = self.measure_load().await;
        failures.extend(self.check_canaries().await);
        failures
    }

    async fn measure_load(&self) -> Vec<Failure> {
        let mut failures = Vec::new();
        let Some(auto) = &self.service.autoscale else { return failures };
        // Only requests wake a service, and its own metrics are gone while it sleeps.
        if self.service.is_asleep() {
            return failures;
        }
        let mut results = Vec::new();
        for (name, target) in &auto.target.queries {
            let error = match self.evaluate(&target.query).await {
                Ok(load) if (0.0..f32::INFINITY).contains(&(load as f32)) => {
                    results.push((name.clone(), load as f32));
                    continue;
                }
                Ok(load) => QueryError::NotALoad(load as f32),
                Err(error) => error,
            };
            failures.push(self.failure(name, &target.query, &error, "holds its replica count"));
        }
        self.monitoring.query_results.lock().0.insert(self.name.clone(), (Instant::now(), results));
        failures
    }

    async fn check_canaries(&self) -> Vec<Failure> {
        let mut failures = Vec::new();
        if self.service.update.analysis.is_empty() || !self.is_baking() {
            return failures;
        }
        let started = self.monitoring.context.clock.now();
        let mut violation = None;
        for (name, check) in &self.service.update.analysis {
            match self.evaluate(&check.query).await {
                Ok(value) => {
                    let describe = |bound| format!("{name} is {}, {bound}", value as f32);
                    violation = violation.or_else(|| check.violation(value).map(describe));
                }
                Err(error) => failures.push(self.failure(name, &check.query, &error, "holds its rollout")),
            }
        }
        let outcome = match (violation, failures.first()) {
            (Some(violation), _) => CheckOutcome::Violated(violation),
            (None, Some(failure)) => CheckOutcome::Inconclusive(failure.cause.clone()),
            (None, None) => CheckOutcome::Passed,
        };
        // This fails only at the end of the term.
        let leader = &self.monitoring.context.leader_state;
        let _ = leader.observe(|seen, _| seen.record_analysis(self.state, self.name, outcome, started)).await;
        failures
    }

    fn is_baking(&self) -> bool {
        self.state.services.get(self.name).map(|record| &record.rollout).is_some_and(|rollout| {
            rollout.state == RolloutState::Progressing
                && rollout.phase == RolloutPhase::Held
                && rollout.paused.is_none()
        })
    }

    async fn evaluate(&self, query: &Query) -> Result<f64, QueryError> {
        if !self.spec.may_query(self.name) {
            return Err(QueryError::NotGranted);
        }
        let prometheus = self.spec.telemetry.as_ref().and_then(|telemetry| telemetry.prometheus.as_ref());
        let expression = query.promql.replace("${revision}", "$revision").replace("$revision", &self.revision.short());
        evaluate(self.monitoring, prometheus.ok_or(QueryError::NoPrometheus)?, &expression, query.max_age).await
    }

    fn failure(&self, name: &Name, query: &Query, error: &QueryError, consequence: &'static str) -> Failure {
        let grace = if matches!(error, QueryError::NoData) { query.max_age.duration() } else { Duration::ZERO };
        Failure { service: self.name.clone(), cause: format!("the query {name} {error}"), consequence, grace }
    }
}
