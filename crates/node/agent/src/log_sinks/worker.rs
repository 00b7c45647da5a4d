use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::{LogSinkFailure, SecretValue};
use icefield_backoff::Backoff;
use icefield_spec::{LogSink, SecretName, ServiceName};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::destination::{Destination, Failure, NodeContext, deliver};
use super::failures::RecentFailures;
use super::reader::{Batch, Reader};
use crate::outbox::Outbox;
use crate::secrets::MissingSecret;

/// The configuration of a [`Worker`].
#[derive(Debug, Clone, PartialEq)]
pub(super) struct WorkerConfig {
    pub(super) sink: LogSink,
    /// The secrets that the sink uses, or the reason why they are not there.
    pub(super) secrets: Result<BTreeMap<SecretName, SecretValue>, MissingSecret>,
    /// The UID by which the firewall knows the sink's namespace.
    pub(super) user: Option<u32>,
    /// True if no more output will follow, so the worker stops once it has flushed everything.
    pub(super) is_draining: bool,
}

/// A status update from a [`Worker`].
pub(crate) struct SinkReport {
    pub(super) status: LogSinkFailure,
    /// True if a draining worker has flushed everything.
    pub(super) is_drained: bool,
}

/// Sends output to one log sink.
pub(super) struct Worker {
    pub(super) name: ServiceName,
    pub(super) configs: watch::Receiver<WorkerConfig>,
    pub(super) reader: Reader,
    pub(super) context: Arc<NodeContext>,
    pub(super) events: Outbox<SinkReport>,
}

impl Worker {
    /// The interval at which logs are checked for new output.
    const INTERVAL: Duration = Duration::from_secs(1);
    /// The maximum backoff after a failure.
    const MAX_BACKOFF: Duration = Duration::from_secs(60);
    /// The number of consecutive failures after which they are reported. A single one may be a restart of the sink.
    const REPORT_THRESHOLD: u32 = 2;

    /// Sends output until the agent drops the task.
    #[tracing::instrument(name = "log_sink", skip_all, fields(sink = %self.name))]
    pub(super) async fn run(mut self) {
        let mut status = RecentFailures::new(self.name.clone());
        let mut failures = 0;
        let mut destination = None;
        loop {
            let config = self.configs.borrow_and_update().clone();
            let target = match destination.take() {
                Some((before, target)) if before == (config.sink.to.clone(), config.secrets.clone()) => Ok(target),
                _ => config.secrets.clone().map_err(|error| Failure::new(error.to_string())).and_then(|secrets| {
                    // Retry immediately with a new address or secret.
                    failures = 0;
                    Destination::new(&config.sink, &secrets, config.user, &self.context)
                }),
            };
            let sent = match target {
                Ok(mut target) => {
                    let sent = self.send(&config, &mut target, &mut status).await;
                    destination = Some(((config.sink.to.clone(), config.secrets.clone()), target));
                    sent
                }
                Err(failure) => Err(failure),
            };
            let delay = match sent {
                Ok(delay) => {
                    failures = 0;
                    status.set_failure(None);
                    delay
                }
                Err(Failure { reason, delay }) => {
                    failures += 1;
                    tracing::debug!(sink = %self.name, "cannot send logs: {reason}");
                    if failures >= Self::REPORT_THRESHOLD {
                        tracing::warn!(throttled = true, sink = %self.name, "cannot send logs; retrying: {reason}");
                        status.set_failure(Some(reason));
                    }
                    Backoff::new(Self::INTERVAL, Self::MAX_BACKOFF)
                        .delay(failures)
                        .max(delay.unwrap_or_default())
                        .min(Self::MAX_BACKOFF)
                }
            };
            if let Some(status) = status.take_update(Instant::now()) {
                self.report(status, false);
            }
            tokio::select! {
                changed = self.configs.changed() => if changed.is_err() { return },
                () = sleep(delay) => {}
            }
        }
    }

    /// Sends pending output. Returns the delay until the next call.
    async fn send(
        &mut self,
        config: &WorkerConfig,
        target: &mut Destination,
        status: &mut RecentFailures,
    ) -> Result<Duration, Failure> {
        let batch = self.read(&config.sink, target.max_line_length()).await;
        status.add_lost_bytes(self.reader.take_lost_bytes(), Instant::now());
        if batch.lines.is_empty() {
            if config.is_draining && !batch.is_partial {
                self.report(status.current(), true);
            }
            return Ok(Self::INTERVAL);
        }
        status.add_rejections(deliver(target, &batch.lines).await?, Instant::now());
        let delay = if batch.is_partial { Duration::ZERO } else { target.delay().max(Self::INTERVAL) };
        self.reader.accept(batch);
        Ok(delay)
    }

    /// Reads the next batch on a blocking thread.
    async fn read(&mut self, sink: &LogSink, max_length: usize) -> Batch {
        let sink = sink.clone();
        let mut reader = self.reader.clone();
        match spawn_blocking(move || (reader.next(&sink, max_length), reader)).await {
            Ok((batch, reader)) => {
                self.reader = reader;
                batch
            }
            // Reading failed because of a bug, and is retried.
            Err(_) => Batch::default(),
        }
    }

    fn report(&self, status: LogSinkFailure, is_drained: bool) {
        self.events.send(SinkReport { status, is_drained });
    }
}
