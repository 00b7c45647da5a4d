//! Replicas, resources, health checks, restart policy and process settings.

use super::service::ServiceReader;
use crate::starlark::{SourceList, enclose, quote};
use crate::yaml::Yaml;

/// The default memory of a service, in MiB.
pub(crate) const DEFAULT_MEMORY: u64 = 512;
const MAX_REPLICAS: u64 = 1_000;
const SIGNALS: [&str; 7] = ["TERM", "INT", "QUIT", "HUP", "USR1", "USR2", "WINCH"];
const LIMITS: [&str; 10] =
    ["core", "cpu", "fsize", "memlock", "msgqueue", "nofile", "nproc", "rtprio", "sigpending", "stack"];

impl ServiceReader<'_> {
    pub(crate) fn scale(&mut self) {
        let count = |text: &str| text.parse().ok().filter(|count| *count <= MAX_REPLICAS);
        let replicas = self.setting("deploy.replicas", count).or_else(|| self.setting("scale", count));
        self.draft.replicas = replicas.unwrap_or(1);
        let is_global = |mode: &str| ["replicated", "global"].contains(&mode).then_some(mode == "global");
        let profiles = self.texts("profiles");
        if !profiles.is_empty() {
            self.draft.replicas = 0;
            self.note(format!(
                "disabled, because it is only in profile {}; set replicas to start it",
                profiles.join(", ")
            ));
        }
        if self.draft.replicas > 0 && self.setting("deploy.mode", is_global) == Some(true) {
            self.draft.service_only.push(("daemon", "True".to_owned()));
        } else if self.draft.replicas != 1 {
            self.draft.service_only.push(("replicas", self.draft.replicas.to_string()));
        }
        let cores = |text: &str| text.parse().ok().filter(|cores| (0.001..=4096.0).contains(cores));
        let cores: Option<f64> = self.setting("deploy.resources.reservations.cpus", cores);
        self.draft.millicores = cores.map_or(100, |cores| (cores * 1000.0).round() as u64);
        if cores.is_some() {
            self.draft.arguments.set("cpu", quote(&format!("{}m", self.draft.millicores)));
        }
        let limit = self.setting("deploy.resources.limits.memory", mebibytes);
        self.draft.memory = limit.or_else(|| self.setting("mem_limit", mebibytes));
        self.draft.arguments.set("memory", quote(&format!("{}MiB", self.draft.memory.unwrap_or(DEFAULT_MEMORY))));
    }

    pub(crate) fn process(&mut self) {
        if let Some(user) = self.setting("user", |user| (!user.is_empty()).then(|| quote(user))) {
            self.draft.container.set("user", user);
        }
        if self.flag("init") {
            self.draft.container.set("init", "True");
        }
        let mut process = SourceList::default();
        if let Some(directory) = self.setting("working_dir", |directory| Some(directory.replace('$', "$$"))) {
            process.set("workdir", quote(&directory));
        }
        if self.flag("read_only") {
            process.set("read_only_root", "True");
        }
        let mut limits = SourceList::default();
        for (name, mut value) in self.pairs("ulimits") {
            if value.get("soft").is_some() {
                if value.get("soft") != value.get("hard") {
                    self.note(format!("ulimits.{name} uses its soft limit as the hard limit too"));
                }
                value = value.take("soft");
            }
            let number = self.text(value, "ulimits").and_then(|text| text.parse::<i32>().ok());
            match number {
                Some(..0) if LIMITS.contains(&name.as_str()) => limits.entry(&name, quote("unlimited")),
                Some(number) if LIMITS.contains(&name.as_str()) => limits.entry(&name, number),
                _ => self.note(format!("ulimits.{name} is not converted")),
            }
        }
        process.group("limits", "{", &limits.0, "}");
        let mut capabilities = Vec::new();
        for name in self.texts("cap_add") {
            let name = name.trim_start_matches("CAP_").to_ascii_uppercase();
            self.note(format!("the node's agent must allow the capability: --allow-capability {name}"));
            capabilities.push(quote(&name));
        }
        process.group("capabilities", "[", &capabilities, "]");
        self.draft.arguments.group("process", "process(", &process.0, ")");
    }

    pub(crate) fn health(&mut self) {
        let test = self.keys.take("healthcheck.test");
        let is_line = matches!(test, Yaml::Text(_));
        let mut words: Vec<_> = test.items().into_iter().filter_map(|word| self.marked(word, "healthcheck")).collect();
        let form = if is_line || words.is_empty() { "CMD-SHELL".to_owned() } else { words.remove(0) };
        if self.flag("healthcheck.disable") || form == "NONE" {
            self.keys.take("healthcheck");
            return;
        }
        if words.is_empty() || !["CMD", "CMD-SHELL"].contains(&form.as_str()) {
            if self.keys.take("healthcheck") != Yaml::Null {
                self.note("healthcheck is skipped: it has no test with CMD or CMD-SHELL");
            }
            return;
        }
        if form == "CMD-SHELL" {
            words = vec!["/bin/sh".to_owned(), "-c".to_owned(), words.join(" ")];
        }
        let mut check = SourceList(vec![enclose("[", &self.words(&words), "]")]);
        let positive = |text: &str| milliseconds(text).filter(|time| *time >= 10);
        let interval = self.setting("healthcheck.interval", positive);
        interval.into_iter().for_each(|interval| check.set("interval", duration(interval)));
        check.set("timeout", duration(self.setting("healthcheck.timeout", positive).unwrap_or(30_000)));
        let retries = self.setting("healthcheck.retries", |text| text.parse::<u8>().ok().filter(|count| *count > 0));
        retries.into_iter().for_each(|retries| check.set("threshold", retries));
        // Compose gives up on a new container after the start period and all retries.
        let start = self.setting("healthcheck.start_period", milliseconds).unwrap_or(0);
        let grace = start + interval.unwrap_or(30_000) * u64::from(retries.unwrap_or(3));
        if grace > 30_000 {
            check.set("grace", duration(grace));
        }
        self.draft.service_only.push(("health", enclose("command(", &check.0, ")")));
        let rest = self.keys.take("healthcheck");
        self.report_unread(&rest, "healthcheck.");
    }

    pub(crate) fn lifecycle(&mut self) {
        let policy = self.setting("restart", |text| Some(text.to_owned()));
        let policy = policy.or_else(|| self.setting("deploy.restart_policy.condition", |text| Some(text.to_owned())));
        let policy = policy.unwrap_or_default();
        let (policy, attempts) = policy.split_once(':').unwrap_or((&policy, ""));
        let count = |text: &str| text.parse::<u16>().ok().filter(|count| *count > 0);
        let attempts = count(attempts).or_else(|| self.setting("deploy.restart_policy.max_attempts", count));
        match (policy, attempts) {
            ("no" | "none" | "false", _) => self.draft.service_only.push(("restart", quote("never"))),
            (_, Some(attempts)) => self.draft.service_only.push(("restart", format!("restart(attempts = {attempts})"))),
            ("" | "always" | "unless-stopped" | "any" | "on-failure", None) => {}
            (other, None) => self.note(format!("restart: {other} is not converted")),
        }
        if policy == "on-failure" {
            self.note(
                "services are restarted even after a successful exit; use job() for a process that runs to completion",
            );
        }
        let signal = |text: &str| SIGNALS.into_iter().find(|name| *name == text.trim_start_matches("SIG"));
        if let Some(name) = self.setting("stop_signal", signal) {
            self.draft.arguments.set("stop", format!("signal({})", quote(name)));
        }
        if let Some(grace) = self.setting("stop_grace_period", milliseconds) {
            self.draft.arguments.set("stop_grace", duration(grace));
        }
    }
}

/// Splits the number at the start of a string from the rest.
fn leading_number(text: &str) -> Option<(f64, &str)> {
    let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    Some((number.parse().ok()?, rest))
}

/// Parses a size like `1.5g` into MiB, from the 16 that a container needs up to 16 TiB.
fn mebibytes(text: &str) -> Option<u64> {
    let (number, unit) = leading_number(text)?;
    let unit = unit.trim().to_ascii_lowercase();
    let power = ["", "k", "m", "g", "t"].iter().position(|prefix| *prefix == unit.trim_end_matches(['i', 'b']))?;
    let size = (number * 1024_f64.powi(power as i32 - 2)).ceil() as u64;
    (1..=1 << 24).contains(&size).then_some(size.max(16))
}

/// Parses a duration like `1m30s`, of at most a day.
fn milliseconds(mut text: &str) -> Option<u64> {
    let units = [("us", 0.001), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 3.6e6)];
    let mut total = 0.0;
    while !text.is_empty() {
        let (number, rest) = leading_number(text)?;
        let (rest, factor) = units.iter().find_map(|(unit, factor)| Some((rest.strip_prefix(unit)?, factor)))?;
        total += number * factor;
        text = rest;
    }
    (total <= 8.64e7).then_some(total as u64)
}

fn duration(milliseconds: u64) -> String {
    match milliseconds {
        time if time > 0 && time % 60_000 == 0 => format!("\"{}m\"", time / 60_000),
        time if time % 1_000 == 0 => format!("\"{}s\"", time / 1_000),
        time => format!("\"{time}ms\""),
    }
}
