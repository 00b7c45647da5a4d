//! The parts of a unit that are specific to jobs, and the timers of jobs.

use std::fmt::Write;

use icefield_plan::NodeConfig;
use icefield_spec::{Job, Revision, ServiceName};

use crate::calendar::calendar;

/// The directory below `/var/lib` in which successful revisions of jobs are recorded.
const COMPLETED_JOBS_DIR: &str = "icefield/jobs";

/// Writes the section `[Unit]`.
pub(super) fn head(out: &mut String, name: &ServiceName, revision: Revision, job: &Job) {
    if !job.after.is_empty() {
        let after: Vec<String> = job.after.iter().map(ToString::to_string).collect();
        let _ = writeln!(out, "# It must run after {}. Between machines, ensure that yourself.", after.join(", "));
    }
    let _ = write!(out, "\n[Unit]\nDescription=Job {name}\n");
    out.push_str("Wants=network-online.target\nAfter=network-online.target\n");
    let _ = writeln!(out, "StartLimitIntervalSec={}", job.deadline);
    let _ = writeln!(out, "StartLimitBurst={}", job.retries + 1);
    if job.schedule.is_none() {
        let _ = writeln!(out, "ConditionPathExists=!/var/lib/{COMPLETED_JOBS_DIR}/{}.{}", name.file_name(), revision.short());
    }
}

/// Writes the settings for what happens after the job has ended.
pub(super) fn restart(out: &mut String, name: &ServiceName, revision: Revision, job: &Job) {
    if job.schedule.is_none() {
        let _ = writeln!(out, "StateDirectory={COMPLETED_JOBS_DIR}");
        let _ = writeln!(
            out,
            "ExecStartPost=+/usr/bin/env touch /var/lib/{COMPLETED_JOBS_DIR}/{}.{}",
            name.file_name(),
            revision.short()
        );
    }
    let _ = writeln!(out, "TimeoutStartSec={}", job.deadline);
    let _ = writeln!(out, "Restart=on-failure\nRestartSec={}", job.backoff);
}

/// Returns the timer of a job, or `None` if it has no schedule.
pub(super) fn timer(plan: &NodeConfig, name: &ServiceName, job: &Job) -> Option<String> {
    let times = calendar(job.schedule.as_ref()?)?;
    let mut out = format!("# Made by Icefield from the cluster \"{}\"; edits are lost.\n", plan.cluster);
    let _ = write!(out, "\n[Unit]\nDescription=Timer for job {name}\n\n[Timer]\n");
    for time in times {
        let _ = writeln!(out, "OnCalendar={time}");
    }
    // `Persistent` makes up for runs that were missed while the machine was off, with a single run.
    out.push_str("AccuracySec=1s\nPersistent=true\n\n[Install]\nWantedBy=timers.target\n");
    Some(out)
}
