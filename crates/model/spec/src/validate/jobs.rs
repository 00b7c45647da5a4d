use super::Check;
use crate::{Job, Millis, Name, Service, ServiceName, Unit};

impl<'a> Check<'a> {
    pub(super) fn job(&mut self, name: &'a ServiceName, job: &'a Job) {
        let path = format!("jobs.{name}");
        self.namespace = name.namespace();
        self.full_name(&path, name, job.namespace.as_ref().map(Name::as_str));
        if self.spec.services.contains_key(name) {
            let message = format!("a service named {:?} already exists", name.as_str());
            self.report(format!("{path}.name"), message).help = Some("rename one of them".into());
        }
        if !Service::PRIORITY_RANGE.contains(&job.priority) {
            let (min, max) = Service::PRIORITY_RANGE.into_inner();
            let message = format!("priority {} is out of range: must be from {min} to {max}", job.priority);
            self.report(format!("{path}.priority"), message);
        }
        let service = job.as_service();
        if let Some(namespace) = &job.namespace {
            self.service_namespace(&path, namespace, &service);
        }
        self.unit(&path, &job.unit);
        self.job_unit(&path, &job.unit);
        if let Some(auto) = &job.unit.autosize {
            let resource = if auto.cpu.is_some() { "cpu" } else { "memory" };
            self.report(format!("{path}.{resource}"), "auto() is for services; a job has a fixed size");
        }
        self.rules(&path, &service);
        self.affinity(&path, name, &job.rules);
        self.job_limits(&path, job);
        self.backups(name, &job.unit, &job.backups);
        if let Some(Err(error)) = job.schedule.as_ref().map(|schedule| schedule.timetable()) {
            let help = (!self.problems.is_full()).then(|| error.help());
            self.report(format!("{path}.schedule"), error.to_string()).help = help;
        }
        self.dependencies(&path, &job.after);
    }

    /// Reports fields that a job's unit cannot have.
    fn job_unit(&mut self, path: &str, unit: &Unit) {
        if unit.health.is_some() || unit.liveness.is_some() || unit.active.is_some() {
            let message = "a job cannot have a health check: it succeeds when it exits with code 0";
            self.report(format!("{path}.health"), message);
        }
        if !unit.restart.is_default() {
            let message = "a job cannot have a restart policy: it is only retried on failure";
            self.report(format!("{path}.restart"), message).help = Some("use retries and backoff".into());
        }
    }

    fn job_limits(&mut self, path: &str, job: &Job) {
        if job.retries > Job::MAX_RETRIES {
            let message = format!("{} retries; the limit is {}", job.retries, Job::MAX_RETRIES);
            self.report(format!("{path}.retries"), message);
        }
        if job.deadline == Millis::default() {
            self.report(format!("{path}.deadline"), "deadline must be greater than 0");
        } else if job.deadline > Job::MAX_DEADLINE {
            let message = format!("deadline ({}) is longer than {}", job.deadline, Job::MAX_DEADLINE);
            self.report(format!("{path}.deadline"), message);
        }
        if job.backoff > Job::MAX_BACKOFF {
            let message = format!("backoff ({}) is longer than {}", job.backoff, Job::MAX_BACKOFF);
            self.report(format!("{path}.backoff"), message);
        }
    }
}
