//! Applies a spec, reports the rollout's progress, and rolls back on failure.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use icefield_api::{
    ApplyRequest, ChangedObject, PlanReport, Release, ReplicaState, RolloutAction, RolloutState, RolloutStatus,
    RouteStatus, Stack, StateVersion, Status,
};
use icefield_build::apply::{ApplyOptions, apply};
use icefield_build::redact;
use icefield_command::CommandError;
use icefield_command::client::NO_WAIT;
use icefield_command::exit_code::FAILED;
use icefield_command::format::shortened;
use icefield_command::rollout::{LogSource, Progress, RolloutScope, RolloutWatch, websites};
use icefield_spec::{Name, Revision, ServiceName, Spec, Unit};

use super::urls::UrlReport;
use super::{Pipeline, open_packages};

/// The overall rollout timeout. Each step has its own deadline, so only a long job reaches it.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The interval of progress lines. A replica passes through most of its states too quickly for them to be of interest.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// The options for waiting on a rollout.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WaitOptions {
    /// True to return immediately.
    pub(super) no_wait: bool,
    /// True to promote canaries automatically.
    pub(super) auto_promote: bool,
}

/// Returns the request that reapplies an earlier release, or removes the stack if there is none.
pub(super) fn rollback_request(stack: &Stack, to: Option<&Release>, cluster: &Spec) -> ApplyRequest {
    let (commit, variables) = to.map(|release| (release.commit.clone(), release.variables.clone())).unwrap_or_default();
    let spec = to.map_or_else(|| Spec::empty(cluster.cluster.clone()), |release| Spec::clone(&release.spec));
    let stack = Stack { commit, variables, withdraws: true, ..Stack::new(stack.name.clone()) };
    ApplyRequest { stack: Some(stack), ..ApplyRequest::unconditional(spec) }
}

impl Pipeline<'_> {
    /// Shows what a request would change, and rejects it if replicas would be unschedulable.
    pub(super) fn plan(&self, request: &ApplyRequest) -> Result<PlanReport, CommandError> {
        let report = self.session.wait(self.client.plan(request))?;
        let is_same = report.changes.is_empty() && report.unplaced.is_empty();
        (self.notify)(&if is_same { "no changes".into() } else { (self.build_settings.render_plan)(&report) });
        match report.unplaced.is_empty() {
            true => Ok(report),
            false => Err(CommandError::new("some replicas are unschedulable")),
        }
    }

    /// Applies a request and waits until the changed services are healthy. On failure, a team's stack is rolled back to the release
    /// `before`. Returns the applied version.
    pub(super) fn roll_out(
        &self,
        request: ApplyRequest,
        before: Option<&Release>,
        waiting: WaitOptions,
    ) -> Result<StateVersion, CommandError> {
        let options = ApplyOptions {
            packages: Some(open_packages(&self.session.packages())?),
            // After the apply, the rollout is finished even if the client disconnects, so that the branch matches what runs.
            cancel: Some(&self.session.stop),
            ..ApplyOptions::default()
        };
        let request = ApplyRequest { allow_unplaced: false, ..request };
        let applied = self.session.wait(apply(self.client, &request, &options))?;
        if waiting.no_wait {
            (self.notify)("applied; the rollout continues in the background");
            return Ok(applied.version);
        }
        let Some(failure) = self.session.wait(self.follow(&request, &applied.report, applied.revision, waiting))?
        else {
            return Ok(applied.version);
        };
        if let Some(stack) = request.stack.as_ref()
            && !self.lease.is_lost()
        {
            (self.notify)(if before.is_some() {
                "rolling back to the previous release"
            } else {
                "removing the failed release; to keep it, as for a setup with `icefield run`, push with -o no-wait"
            });
            let back = rollback_request(stack, before, &request.spec);
            let not_back = |error: CommandError| {
                CommandError::new("the rollout failed, and so did the rollback")
                    .code(FAILED)
                    .cause(error.lines().collect::<Vec<_>>().join("\n"))
            };
            let undone = self.session.wait(self.client.apply(&back)).map_err(|error| not_back(error.into()))?;
            let promoting = WaitOptions { auto_promote: true, ..waiting };
            if let Some(error) = self.session.wait(self.follow(&back, &undone.report, undone.revision, promoting))? {
                return Err(not_back(error));
            }
        }
        Err(failure)
    }

    /// Reports the rollout's progress. Returns its failure, if any.
    async fn follow(
        &self,
        request: &ApplyRequest,
        plan: &PlanReport,
        revision: Revision,
        waiting: WaitOptions,
    ) -> Result<Option<CommandError>, CommandError> {
        let changes =
            plan.changes.iter().filter(|change| matches!(change.kind, ChangedObject::Service | ChangedObject::Job));
        let changed: Vec<ServiceName> = changes.filter_map(|change| change.name.parse().ok()).collect();
        let scope = RolloutScope { part: request.stack_name(), only: &changed, allow_unplaced: false };
        let start = Instant::now();
        let mut watch = RolloutWatch::new(self.client, scope, revision);
        let mut last_progress = start;
        let mut told = BTreeSet::new();
        let mut shown = BTreeSet::new();
        while !changed.is_empty() {
            let Some((status, progress)) = watch.next(Duration::from_secs(1)).await? else { continue };
            let mut news = replica_lines(&status);
            if let Progress::Waiting(lines) = &progress
                && last_progress.elapsed() >= PROGRESS_INTERVAL
            {
                news.extend(lines.iter().map(|line| format!("… {line}")));
                last_progress = Instant::now();
            }
            news.into_iter().filter(|line| told.insert(line.clone())).for_each(|line| (self.notify)(&line));
            self.show_logs(&status, matches!(progress, Progress::Failed(_)), &mut shown).await;
            match progress {
                Progress::Done { .. } => break,
                Progress::Waiting(_) if start.elapsed() < ROLLOUT_TIMEOUT => {}
                Progress::NeedsApproval(_) if waiting.auto_promote && self.promote(&status).await => {}
                Progress::Waiting(lines) | Progress::NeedsApproval(lines) => {
                    (self.notify)(&format!(
                        "! applied, but the rollout is still pending:\n{}",
                        shortened(lines).join("\n")
                    ));
                    return Ok(None);
                }
                Progress::Failed(reasons) => {
                    return Ok(Some(
                        shortened(icefield_command::rollout::Failure::lines(reasons))
                            .into_iter()
                            .fold(CommandError::new("the rollout failed").code(FAILED), CommandError::cause),
                    ));
                }
                Progress::Superseded => {
                    (self.notify)(
                        "! applied, then superseded by another change, such as a new secret; check progress with `status`",
                    );
                    return Ok(None);
                }
            }
        }
        let mut status = self.client.status(None, NO_WAIT).await?;
        RolloutScope { only: &[], ..scope }.restrict(&mut status);
        let name = request.stack_name().map_or_else(|| "the fleet".into(), ToString::to_string);
        let state = match &request.stack {
            _ if request.spec.workloads().is_empty() => "is stopped",
            Some(stack) if stack.withdraws => "is rolled back",
            _ => "is deployed",
        };
        let mut urls = UrlReport::default();
        if let Some(stack) = &request.stack {
            let is_new = !stack.withdraws && !changed.is_empty();
            match self.check_urls((&stack.name, &request.spec), &status.nodes, is_new).await {
                Ok(report) => urls = report,
                Err(error) => urls.lines.push(format!("! cannot check the URLs: {error}")),
            }
        }
        let UrlReport { routes, lines, is_down, failures } = urls;
        if !failures.is_empty() {
            let failed =
                status.services.iter().filter(|service| failures.iter().any(|(name, _)| *name == service.name));
            for service in failed.take(LogSource::MAX_SHOWN) {
                if let Some(replica) = service.replicas.first() {
                    self.show_log(&LogSource { name: service.name.clone(), index: replica.index, node: None }).await;
                }
            }
            let error = CommandError::new("the release does not serve its URL").code(FAILED);
            let error = failures.into_iter().fold(error, |error, (_, reason)| error.cause(reason));
            return Ok(Some(error.cause("to deploy it all the same, use `git push -o no-wait`")));
        }
        (self.notify)(&match is_down && changed.is_empty() {
            true => format!("! no service of {name} has changed, and it does not serve its URL; see `status`"),
            false => format!("✓ {name} {state}, after {:.1} s", start.elapsed().as_secs_f64()),
        });
        lines.iter().for_each(|line| (self.notify)(line));
        addresses(&request.spec, &status, &routes).iter().for_each(|address| (self.notify)(&format!("  {address}")));
        Ok(None)
    }

    /// Promotes the canaries that are waiting for approval. Returns true if there were any.
    async fn promote(&self, status: &Status) -> bool {
        let mut has_promoted = false;
        for service in &status.services {
            // Services without a waiting canary reject the request.
            if self.client.rollout(&service.name, RolloutAction::Promote).await.is_ok() {
                (self.notify)(&format!("promoted the canary of {}", service.name));
                has_promoted = true;
            }
        }
        has_promoted
    }

    /// Shows the logs of failures. Each service is shown once, and added to `shown`.
    async fn show_logs(&self, status: &Status, has_failed: bool, shown: &mut BTreeSet<ServiceName>) {
        for source in LogSource::of_failures(status, has_failed).collect::<Vec<_>>() {
            if shown.len() < LogSource::MAX_SHOWN && shown.insert(source.name.clone()) {
                self.show_log(&source).await;
            }
        }
    }

    async fn show_log(&self, source: &LogSource) {
        // A program that fails often prints its settings, and the output of a push often ends up in the log of a CI job.
        let namespace = source.name.namespace().and_then(|namespace| Name::new(namespace).ok());
        let Ok(secrets) = self.secrets(namespace, |secret| secret.services.contains(&source.name)).await else {
            return;
        };
        source.tail(self.client).await.into_iter().for_each(|line| (self.notify)(&redact(line, &secrets)));
    }
}

/// Returns a line for each healthy replica of the desired revision.
fn replica_lines(status: &Status) -> Vec<String> {
    let mut lines = Vec::new();
    for service in status.services.iter().filter(|service| service.desired > 0) {
        let is_failing =
            |rollout: &RolloutStatus| !matches!(rollout.state, RolloutState::Progressing | RolloutState::Done);
        if !service.rollout.as_ref().is_some_and(is_failing) {
            for replica in service.replicas.iter() {
                if let (ReplicaState::Healthy, Some(node), true) =
                    (replica.state, &replica.node, replica.revision == Some(service.revision))
                {
                    lines.push(format!("✓ {}/{} is healthy on {node}", service.name, replica.index));
                }
            }
        }
    }
    lines
}

/// Returns the addresses at which the services in `status` are reached: websites as URLs, and the other ports of those that no
/// other service uses. It omits the websites that have a URL in `routes`.
pub fn addresses(spec: &Spec, status: &Status, routes: &[RouteStatus]) -> Vec<String> {
    let mut unrouted = status.clone();
    unrouted
        .services
        .retain(|service| !routes.iter().any(|route| route.service == service.name && route.url.is_some()));
    let mut lines = websites(spec, &unrouted);
    let units = || spec.services.values().map(|service| &service.unit);
    for service in &status.services {
        let is_used = units().flat_map(Unit::peers).any(|used| used.literal().name() == service.name.name());
        let replica = service.replicas.iter().find(|replica| replica.state == ReplicaState::Healthy && !is_used);
        let node =
            replica.and_then(|replica| status.nodes.iter().find(|node| replica.node.as_ref() == Some(&node.name)));
        if let Some((replica, address)) = replica.zip(node.and_then(|node| node.address.as_ref())) {
            let others = replica.ports.iter().filter(|(name, _)| *name != "http");
            lines.extend(others.map(|(name, port)| format!("{}: {name} at {address} port {port}", service.name)));
        }
    }
    lines
}
