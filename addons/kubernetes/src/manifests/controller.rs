//! Workload controllers, with their PodDisruptionBudgets and HPAs.

use icefield_platforms::workload::{Workload, WorkloadKind, plain_cron, report_common};
use icefield_spec::{Autoscale, Job, Revision, Service, ServiceName, Strategy, Update};
use k8s_openapi::api::apps::v1 as apps;
use k8s_openapi::api::autoscaling::v2 as autoscaling;
use k8s_openapi::api::batch::v1 as batch;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::rollout::Policy;
use super::{Compiler, Object, ObjectId, int, keys, non_empty, seconds};

/// True if replicas need stable identities and at-most-one semantics, which only a StatefulSet provides.
pub(super) fn is_stateful(service: &Service) -> bool {
    !service.daemon && (service.unit.own_volumes().next().is_some() || service.unit.is_singleton())
}

fn main_selector(name: &ServiceName) -> LabelSelector {
    LabelSelector { match_labels: Some(keys::main_selector(name)), ..Default::default() }
}

fn count(count: u32) -> Option<IntOrString> {
    Some(IntOrString::Int(int(count)))
}

impl Compiler<'_> {
    /// Emits all objects of a service or job.
    pub(super) fn workload(&mut self, workload: &Workload<'_>) {
        report_common(workload, &mut self.findings);
        let template = self.pod_template(workload);
        let (object, policy) = match workload.kind {
            WorkloadKind::Service(service) => self.service(workload, service, template),
            WorkloadKind::Job(job) => (self.job(workload.name, job, template), Policy::of_job(workload.name)),
        };
        if object.id().kind != "CronJob" {
            let after = workload.after.iter().map(|dependency| dependency.name());
            let after = after.filter(|name| self.spec.services.get(*name).is_none_or(|own| !own.unit.run.is_proxy()));
            let after = after.map(|name| (self.namespace_of(name), name.name().to_owned())).collect();
            self.manifests.rollouts.insert(object.id(), Policy { after, ..policy });
        }
        self.emit(object);
    }

    fn service(&mut self, workload: &Workload<'_>, service: &Service, template: PodTemplateSpec) -> (Object, Policy) {
        // Destructure exhaustively, so that a new field fails to compile until it is handled here.
        let Service {
            replicas,
            autoscale,
            daemon,
            update,
            unit,
            namespace: _,
            priority: _,
            rules: _,
            after: _,
            named_volume: _,
            generated_secrets: _,
            backups: _,
            skips_backups: _,
            standby: _,
            metrics: _,
            deadline: _,
            deadline_from: _,
            routes: _,
            objectives: _,
            gateway: _,
            dns: _,
            allow: _,
        } = service;
        let name = workload.name;
        let autoscale = autoscale.as_ref().filter(|autoscale| !autoscale.recommend);
        self.findings.differ([(
            service.autoscale.is_some() && autoscale.is_none(),
            "auto(mode)",
            "no recommendations are produced",
        )]);
        // The HPA owns the replica count, if there is one.
        let fixed = autoscale.is_none().then_some(int(*replicas));
        let mut update = update.clone();
        if (*daemon || is_stateful(service)) && update.kind != Strategy::Rolling {
            self.findings.differs("update", "daemons, singletons and services with volumes get a rolling update");
            update = Update { kind: Strategy::Rolling, max_surge: 0, max_unavailable: 1, ..update };
        }
        let object = if *daemon {
            Object::new(&self.daemon_set(name, &update, template))
        } else if is_stateful(service) {
            Object::new(&self.stateful_set(workload, &update, fixed, template))
        } else {
            Object::new(&self.deployment(name, &update, fixed, template))
        };
        if !daemon {
            self.disruption_budget(name, &update);
        }
        autoscale.into_iter().for_each(|autoscale| self.autoscaler(name, &object.id(), autoscale, unit));
        self.network(name, service);
        let range = autoscale.map_or([*replicas; 2], |autoscale| [autoscale.min, autoscale.max]);
        (object, Policy { service: name.clone(), update, replicas: (!daemon).then_some(range), after: Vec::new() })
    }

    fn deployment(
        &mut self,
        name: &ServiceName,
        update: &Update,
        replicas: Option<i32>,
        template: PodTemplateSpec,
    ) -> apps::Deployment {
        if update.kind != Strategy::Rolling {
            let next = format!("{}-{}", name.name(), keys::CANDIDATE_TRACK);
            self.claim(ObjectId::new("Deployment", &self.namespace_of(name), &next));
            self.findings
                .differs("update", "candidate replicas are added on top, and are replaced again after promotion");
        }
        // The candidate pods of a blue/green update serve meanwhile, so one more is not needed.
        let (unavailable, surge) = match update.kind {
            Strategy::BlueGreen { .. } => (count(1), count(0)),
            _ => (count(update.max_unavailable), count(update.max_surge)),
        };
        let spec = apps::DeploymentSpec {
            replicas,
            selector: main_selector(name),
            strategy: Some(apps::DeploymentStrategy {
                type_: Some("RollingUpdate".into()),
                rolling_update: Some(apps::RollingUpdateDeployment { max_unavailable: unavailable, max_surge: surge }),
            }),
            min_ready_seconds: Some(seconds(update.healthy_for)),
            progress_deadline_seconds: Some(seconds(update.deadline).max(seconds(update.healthy_for) + 1)),
            revision_history_limit: Some(2),
            template,
            ..Default::default()
        };
        apps::Deployment { metadata: self.meta_of(name, ""), spec: Some(spec), status: None }
    }

    fn stateful_set(
        &mut self,
        workload: &Workload<'_>,
        update: &Update,
        replicas: Option<i32>,
        template: PodTemplateSpec,
    ) -> apps::StatefulSet {
        self.findings.differ([
            (update.max_unavailable != 1 || update.max_surge > 0, "update", "one replica at a time is replaced"),
            (workload.unit.is_singleton(), "singleton", "only rescheduled off a lost node once that Node is deleted"),
        ]);
        let spec = apps::StatefulSetSpec {
            replicas,
            selector: main_selector(workload.name),
            service_name: Some(format!("{}-pods", workload.name.name())),
            // With `OrderedReady`, a broken pod would block its own rollback.
            pod_management_policy: Some("Parallel".into()),
            min_ready_seconds: Some(seconds(update.healthy_for)),
            revision_history_limit: Some(2),
            volume_claim_templates: non_empty(self.claims(workload.unit)),
            template,
            ..Default::default()
        };
        apps::StatefulSet { metadata: self.meta_of(workload.name, ""), spec: Some(spec), status: None }
    }

    fn daemon_set(&mut self, name: &ServiceName, update: &Update, template: PodTemplateSpec) -> apps::DaemonSet {
        // A DaemonSet cannot have both `maxSurge` and `maxUnavailable`.
        let surge = if update.max_unavailable == 0 { update.max_surge } else { 0 };
        self.findings.differ([(surge != update.max_surge, "max_surge", "old replicas stop before new ones start")]);
        let spec = apps::DaemonSetSpec {
            selector: main_selector(name),
            update_strategy: Some(apps::DaemonSetUpdateStrategy {
                type_: Some("RollingUpdate".into()),
                rolling_update: Some(apps::RollingUpdateDaemonSet {
                    max_unavailable: count(update.max_unavailable),
                    max_surge: count(surge),
                }),
            }),
            min_ready_seconds: Some(seconds(update.healthy_for)),
            revision_history_limit: Some(2),
            template,
        };
        apps::DaemonSet { metadata: self.meta_of(name, ""), spec: Some(spec), status: None }
    }

    fn job(&mut self, name: &ServiceName, job: &Job, template: PodTemplateSpec) -> Object {
        let Job {
            schedule,
            retries,
            backoff,
            deadline,
            after,
            namespace: _,
            priority: _,
            unit: _,
            rules: _,
            generated_secrets: _,
            backups: _,
        } = job;
        self.findings.differ([
            (*backoff != Job::default_backoff(), "backoff", "the initial backoff is ten seconds"),
            (schedule.is_some() && !after.is_empty(), "after", "scheduled runs ignore dependencies"),
        ]);
        let revision = template.metadata.as_ref().and_then(|meta| meta.labels.as_ref()?.get(keys::REVISION).cloned());
        let spec = batch::JobSpec {
            backoff_limit: Some(int(*retries)),
            active_deadline_seconds: Some(seconds(*deadline).into()),
            // Otherwise the next attempt starts while the previous pod is still terminating.
            pod_replacement_policy: (self.options.version.0 >= 29).then(|| "Failed".into()),
            template,
            ..Default::default()
        };
        let Some(schedule) = schedule else {
            // The template of a Job cannot be changed, so each revision is another Job.
            let metadata = self.meta_of(name, &format!("-{}", revision.unwrap_or_default()));
            return Object::new(&batch::Job { metadata, spec: Some(spec), status: None });
        };
        let spec = batch::CronJobSpec {
            schedule: plain_cron(schedule),
            time_zone: Some(schedule.timezone.clone()),
            concurrency_policy: Some("Forbid".into()),
            job_template: batch::JobTemplateSpec { metadata: None, spec: Some(spec) },
            ..Default::default()
        };
        Object::new(&batch::CronJob { metadata: self.meta_of(name, ""), spec: spec.into(), status: None })
    }

    fn disruption_budget(&mut self, name: &ServiceName, update: &Update) {
        let spec = PodDisruptionBudgetSpec {
            // A budget of zero would block every node drain.
            max_unavailable: count(update.max_unavailable.max(1)),
            selector: Some(main_selector(name)),
            unhealthy_pod_eviction_policy: Some("AlwaysAllow".into()),
            ..Default::default()
        };
        let effect = "a drain evicts one replica before its replacement is running";
        self.findings.differ([(update.max_unavailable == 0, "max_unavailable = 0", effect)]);
        self.emit(Object::new(&PodDisruptionBudget {
            metadata: self.meta_of(name, ""),
            spec: Some(spec),
            status: None,
        }));
    }

    fn autoscaler(&mut self, name: &ServiceName, scaled: &ObjectId, autoscale: &Autoscale, unit: &icefield_spec::Unit) {
        let Autoscale { min, max, idle, target, scale_down_delay, learn, day: _, recommend: _ } = autoscale;
        let is_own =
            target.requests.is_some() || target.latency.is_some() || target.slo.is_some() || !target.queries.is_empty();
        self.findings.differ([
            (*learn, "auto(learn)", "scaling is reactive, without forecasts"),
            (is_own, "auto(target)", "request, latency, SLO and PromQL targets are not supported; CPU is used instead"),
            (!target.metrics.is_empty(), "auto(target)", "custom metrics need an adapter for custom.metrics.k8s.io"),
            (idle.is_some(), "auto(min)", "scale-to-zero is not supported; one replica always runs"),
            (unit.cpu.millis() == 0, "auto(target)", "CPU utilization cannot be measured without a CPU request"),
        ]);
        let cpu = target.cpu.or((is_own || target.metrics.is_empty()).then_some(Autoscale::CPU)).map(|share| {
            let percent = Some(((f64::from(share) * 100.0).round() as i32).max(1));
            let target = autoscaling::MetricTarget {
                type_: "Utilization".into(),
                average_utilization: percent,
                ..Default::default()
            };
            let resource = Some(autoscaling::ResourceMetricSource { name: "cpu".into(), target });
            autoscaling::MetricSpec { type_: "Resource".into(), resource, ..Default::default() }
        });
        let own = target.metrics.iter().map(|(metric, level)| {
            let average_value = Some(Quantity(level.to_string()));
            let pods = Some(autoscaling::PodsMetricSource {
                metric: autoscaling::MetricIdentifier { name: metric.clone(), selector: None },
                target: autoscaling::MetricTarget { type_: "AverageValue".into(), average_value, ..Default::default() },
            });
            autoscaling::MetricSpec { type_: "Pods".into(), pods, ..Default::default() }
        });
        let window = Some(seconds(*scale_down_delay).min(3600));
        let spec = autoscaling::HorizontalPodAutoscalerSpec {
            scale_target_ref: autoscaling::CrossVersionObjectReference {
                api_version: Some("apps/v1".into()),
                kind: scaled.kind.clone(),
                name: scaled.name.clone(),
            },
            min_replicas: Some(int(*min).max(1)),
            max_replicas: int(*max),
            metrics: Some(cpu.into_iter().chain(own).collect()),
            behavior: Some(autoscaling::HorizontalPodAutoscalerBehavior {
                scale_down: Some(autoscaling::HPAScalingRules {
                    stabilization_window_seconds: window,
                    ..Default::default()
                }),
                scale_up: None,
            }),
        };
        let metadata = self.meta_of(name, "");
        self.emit(Object::new(&autoscaling::HorizontalPodAutoscaler { metadata, spec: spec.into(), status: None }));
    }
}

/// Returns a short hash of a value, for names and labels.
pub(super) fn short_hash(value: &impl serde::Serialize) -> String {
    Revision::of(value).short()
}
