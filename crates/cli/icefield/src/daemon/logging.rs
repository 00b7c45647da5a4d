//! The daemons' own logs.

use std::collections::HashMap;
use std::io;
use std::io::IsTerminal as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use icefield_command::environment::variable;
use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, fmt};

/// Omits openraft's warnings, which it repeats for every failed request to a peer that is down.
const DEFAULT_FILTER: &str = "info,openraft=error";

static JSON: AtomicBool = AtomicBool::new(false);

/// Returns true in a daemon that logs JSON, whose stderr must contain nothing else.
pub(crate) fn logs_json() -> bool {
    JSON.load(Ordering::Relaxed)
}

enum LogFormat {
    Text { color: bool },
    Json,
}

/// Logs to standard error. `ICEFIELD_LOG` sets the filter (`debug`, `icefield_server=trace`), and `ICEFIELD_LOG_FORMAT` the
/// format (`text` or `json`).
pub fn log_to_stderr() {
    let filter = variable("ICEFIELD_LOG").and_then(|levels| EnvFilter::try_new(levels.to_string_lossy()).ok());
    let name = variable("ICEFIELD_LOG_FORMAT").unwrap_or_else(|| "text".into());
    let format = if name == "json" { LogFormat::Json } else { LogFormat::Text { color: io::stderr().is_terminal() } };
    subscriber(filter, format, io::stderr).init();
    JSON.store(name == "json", Ordering::Relaxed);
    // A typo here is no reason to keep a node from starting.
    if name != "json" && name != "text" {
        tracing::warn!("ignoring ICEFIELD_LOG_FORMAT={}: expected text or json", name.display());
    }
}

fn subscriber<W>(filter: Option<EnvFilter>, format: LogFormat, writer: W) -> impl Subscriber + Send + Sync
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    // Somebody who sets a filter is debugging, and needs every event of Raft.
    let rate_limit = RateLimit { limits_raft: filter.is_none(), last_logged: Mutex::default() };
    let filter = filter.unwrap_or_else(|| EnvFilter::new(DEFAULT_FILTER));
    let output = fmt::layer().with_writer(writer);
    let output = match format {
        LogFormat::Text { color } => output.with_ansi(color).boxed(),
        LogFormat::Json => output.json().boxed(),
    };
    tracing_subscriber::registry().with(output).with(rate_limit).with(filter)
}

/// Limits log statements in retry loops to one event per minute each. Ours have the field `throttled = true`.
struct RateLimit {
    /// True if all of openraft's statements are limited, too. Some, such as a failed snapshot transfer, are in retry loops.
    limits_raft: bool,
    last_logged: Mutex<HashMap<Identifier, Instant>>,
}

impl RateLimit {
    const INTERVAL: Duration = Duration::from_secs(60);
}

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let is_throttled = event.metadata().fields().field("throttled").is_some()
            || (self.limits_raft && event.metadata().target().starts_with("openraft"));
        if !is_throttled {
            return true;
        }
        let callsite = event.metadata().callsite();
        let mut last_logged = self.last_logged.lock();
        if last_logged.get(&callsite).is_some_and(|last| last.elapsed() < Self::INTERVAL) {
            return false;
        }
        last_logged.insert(callsite, Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn capture(filter: Option<&str>, log: impl FnOnce()) -> Vec<Value> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = subscriber(filter.map(EnvFilter::new), LogFormat::Json, file.reopen().unwrap());
        tracing::subscriber::with_default(subscriber, log);
        io::read_to_string(file).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn json_lines_have_the_fields_of_the_event_and_all_spans() {
        let lines = capture(None, || {
            let _agent = tracing::info_span!("agent", node = "n1").entered();
            let _replica = tracing::info_span!("replica", id = "web/0").entered();
            tracing::info!(pid = 7, "started");
        });
        assert_eq!(lines[0]["fields"], json!({"message": "started", "pid": 7}));
        assert_eq!(lines[0]["spans"], json!([{"name": "agent", "node": "n1"}, {"name": "replica", "id": "web/0"}]));
    }

    #[test]
    fn a_throttled_statement_is_logged_once_with_any_filter() {
        let log = || (0..3).for_each(|attempt| tracing::warn!(throttled = true, attempt, "failed"));
        assert_eq!([None, Some("debug")].map(|filter| capture(filter, log).len()), [1, 1]);
    }

    #[test]
    fn raft_errors_are_logged_without_flooding() {
        let log = || {
            for _ in 0..2 {
                tracing::warn!(target: "openraft::replication", "heartbeat");
                tracing::error!(target: "openraft::replication", "snapshot");
                tracing::error!("ours");
            }
            tracing::error!(target: "openraft::core", "storage");
        };
        let messages: Vec<Value> = capture(None, log).iter().map(|line| line["fields"]["message"].clone()).collect();
        assert_eq!(messages, ["snapshot", "ours", "ours", "storage"]);
        assert_eq!(capture(Some("warn"), log).len(), 7);
    }
}
