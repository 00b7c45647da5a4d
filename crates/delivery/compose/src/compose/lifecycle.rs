//! Replicas, resources, health checks, restarts and updates. Compose's defaults are written out where Icefield's differ.

use icefield_spec::{Job, RestartPolicy};

use super::service::{Role, ServiceReader};
use super::units::{boolean, duration, mebibytes, milliseconds, size};
use crate::notes::Severity::{Blocking, Changed};
use crate::starlark::{SourceList, enclose, quote};
use crate::yaml::Yaml;

/// The memory request of a service without a reservation, in MiB. Compose reserves nothing, so requests are small enough for any
/// machine that ran the project.
const DEFAULT_MEMORY: u64 = 32;
/// The memory limit of a service that has none and needs one for a quota, in MiB.
const DEFAULT_MEMORY_LIMIT: u64 = 256;
const DEFAULT_MILLICORES: u64 = 10;
/// The memory that a container needs to start, in MiB.
const MIN_MEMORY: u64 = 16;
const MAX_REPLICAS: u64 = 1_000;
const MAX_JOB_RETRIES: u32 = 100;
/// Docker's default interval and timeout of a health check, in milliseconds.
const DEFAULT_CHECK_TIME: u64 = 30_000;
const SIGNALS: [(&str, &str); 7] =
    [("HUP", "1"), ("INT", "2"), ("QUIT", "3"), ("USR1", "10"), ("USR2", "12"), ("TERM", "15"), ("WINCH", "28")];

/// True if `healthcheck` turns off the image's check.
pub(super) fn is_disabled(healthcheck: &Yaml) -> bool {
    boolean(healthcheck.at("disable").as_text()) == Some(true)
        || healthcheck.at("test").as_list().first().is_some_and(|form| form.as_text() == "NONE")
}

impl ServiceReader<'_, '_> {
    pub(super) fn scale(&mut self) {
        self.draft.replicas = 1;
        if self.draft.role == Role::Job {
            return;
        }
        let count = |text: &str| text.parse().ok().filter(|count| *count <= MAX_REPLICAS);
        let scale = self.setting("scale", count);
        self.draft.replicas = self.setting("deploy.replicas", count).or(scale).unwrap_or(1);
        // A shared volume is on one node, where Compose runs a single container too.
        let is_pinned = self.draft.storage.values().any(|is_written| *is_written);
        if self.text("deploy.mode").as_deref() == Some("global") && !is_pinned {
            self.draft.arguments.set("daemon", "True");
        } else if self.draft.replicas != 1 {
            self.draft.arguments.set("replicas", self.draft.replicas);
        }
    }

    /// Takes a memory setting by both of its names. Zero means that there is none.
    fn memory(&mut self, key: &str, short_key: &str) -> Option<u64> {
        let short = self.setting(short_key, mebibytes);
        self.setting(key, mebibytes).or(short).filter(|size| *size > 0).map(|size| size.max(MIN_MEMORY))
    }

    pub(super) fn resources(&mut self) {
        let cores = |text: &str| text.parse::<f64>().ok().filter(|cores| (0.0..=4096.0).contains(cores));
        let cores = self.setting("deploy.resources.reservations.cpus", cores).unwrap_or(0.0);
        self.draft.millicores = DEFAULT_MILLICORES.max((cores * 1000.0).round() as u64);
        self.draft.arguments.set("cpu", quote(&format!("{}m", self.draft.millicores)));

        let limit = self.memory("deploy.resources.limits.memory", "mem_limit");
        let request = self.memory("deploy.resources.reservations.memory", "mem_reservation");
        if self.project.reserve_memory_limits {
            let memory = limit.unwrap_or_else(|| request.unwrap_or(0).max(DEFAULT_MEMORY_LIMIT));
            self.draft.memory = memory;
            self.draft.arguments.set("memory", size(memory));
            if limit.is_none() {
                self.note(
                    Changed,
                    format!("limited to {memory} MiB under the memory quota; set mem_limit to change it"),
                );
            }
            return;
        }
        self.draft.memory = request.unwrap_or(DEFAULT_MEMORY).min(limit.unwrap_or(u64::MAX));
        self.draft.arguments.set("memory", size(self.draft.memory));
        if limit != Some(self.draft.memory) {
            self.draft.arguments.set("memory_limit", limit.map_or_else(|| quote("unlimited"), size));
        }
    }

    pub(super) fn lifecycle(&mut self) {
        self.restart();
        if self.draft.role == Role::Job {
            self.draft.arguments.set("deadline", quote(&Job::MAX_DEADLINE.to_string()));
            self.note(Changed, "becomes a job, which runs again only after a change, or with `icefield job run`");
        } else {
            self.health();
            self.update();
        }
        if let Some(signal) = self.text("stop_signal") {
            let wanted = signal.to_ascii_uppercase();
            match SIGNALS.iter().find(|(name, number)| *name == wanted.trim_start_matches("SIG") || *number == wanted) {
                Some((name, _)) => self.draft.arguments.set("stop", format!("signal({})", quote(name))),
                None => self.note(Changed, format!("stop_signal {signal} is dropped: the default signal is sent")),
            }
        }
        if let Some(grace) = self.setting("stop_grace_period", milliseconds) {
            self.draft.arguments.set("stop_grace", duration(grace));
        }
    }

    fn health(&mut self) {
        if is_disabled(self.keys.at("healthcheck")) {
            self.keys.take("healthcheck");
            self.draft.container.set("image_healthcheck", "False");
            return;
        }
        self.flag("healthcheck.disable");
        let is_line = matches!(self.keys.at("healthcheck.test"), Yaml::Text(_));
        let mut words = self.texts("healthcheck.test");
        if words.is_empty() {
            if !self.keys.take("healthcheck").as_map().is_empty() {
                self.note(Changed, "healthcheck has no test, so the image's check runs with its own timing");
            }
            return;
        }
        let form = if is_line { "CMD-SHELL".to_owned() } else { words.remove(0) };
        match form.as_str() {
            "CMD" => {}
            "CMD-SHELL" => words = [vec!["/bin/sh".to_owned(), "-c".to_owned()], words].concat(),
            _ => self.note(Blocking, "healthcheck.test must start with CMD, CMD-SHELL or NONE"),
        }
        let words: Vec<_> = words.iter().map(|word| self.command_word(word)).collect();
        let mut time = |key| self.setting(key, milliseconds).filter(|time| *time > 0);
        let interval = time("healthcheck.interval").unwrap_or(DEFAULT_CHECK_TIME).max(10);
        let timeout = time("healthcheck.timeout").unwrap_or(DEFAULT_CHECK_TIME);
        let start_period = time("healthcheck.start_period").unwrap_or(0);
        let retries = self.setting("healthcheck.retries", |text| text.parse::<u32>().ok());
        let retries = retries.filter(|retries| *retries > 0).unwrap_or(3);

        let mut check = SourceList(vec![enclose("[", &words, "]")]);
        check.set("interval", duration(interval));
        check.set("timeout", duration(timeout));
        check.set("threshold", retries);
        // Compose gives up on a new container after the start period and all retries.
        check.set("grace", duration(start_period + interval * u64::from(retries)));
        self.draft.arguments.set("health", enclose("command(", &check.0, ")"));
    }

    fn restart(&mut self) {
        let mut policy = self.text("restart").unwrap_or_else(|| "no".to_owned());
        if !self.keys.at("deploy.restart_policy").as_map().is_empty() {
            policy = self.text("deploy.restart_policy.condition").unwrap_or_else(|| "any".to_owned());
        }
        let (condition, count) = policy.split_once(':').unwrap_or((&policy, ""));
        let attempts = self.setting("deploy.restart_policy.max_attempts", |text| text.parse::<u32>().ok());
        let attempts = attempts.or_else(|| count.parse().ok()).filter(|attempts| *attempts > 0);
        let delay = self.setting("deploy.restart_policy.delay", milliseconds).filter(|delay| *delay > 0);
        let condition = match condition {
            "no" | "none" | "false" => "never",
            "always" | "unless-stopped" | "any" => "always",
            "on-failure" => "on-failure",
            _ => return self.note(Blocking, format!("restart has an invalid value: {policy}")),
        };
        let mut options = SourceList::default();
        if let Some(delay) = delay {
            options.set("backoff", duration(delay));
        }
        if self.draft.role == Role::Job {
            let retries = if condition == "never" { 0 } else { attempts.unwrap_or(u32::MAX).min(MAX_JOB_RETRIES) };
            options.set("retries", retries);
            self.draft.arguments.0.extend(options.0);
            return;
        }
        if let Some(attempts) = attempts {
            options.set("attempts", attempts.min(RestartPolicy::MAX_ATTEMPTS));
        }
        if condition != "never" {
            self.note(Changed, "a restart discards the files that were written outside volumes");
        }
        if condition == "never" || options.0.is_empty() {
            self.draft.arguments.set("restart", quote(condition));
            return;
        }
        if condition == "on-failure" {
            options.set("only_on_failure", "True");
        }
        self.draft.arguments.group("restart", "restart(", &options.0, ")");
    }

    /// Compose stops a container before it starts the new one. Two copies of a scheduler or a database must not overlap, but those of
    /// a website should.
    fn update(&mut self) {
        let batch = match self.setting("deploy.update_config.parallelism", |text| text.parse::<u64>().ok()) {
            Some(0) => self.draft.replicas.max(1),
            other => other.unwrap_or(1),
        };
        // The default strategy starts the new replica first wherever ports and volumes allow it.
        if self.text("deploy.update_config.order").map_or(!self.draft.has_routes, |order| order != "start-first") {
            // By default, each level of depends_on would take ten seconds.
            self.draft.arguments.set("update", format!("rolling(max_unavailable = {batch}, healthy_for = \"2s\")"));
        }
    }
}
