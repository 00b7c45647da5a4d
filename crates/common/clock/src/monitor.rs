use std::future::pending;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use icefield_api::{ClockReport, ClockState};
use icefield_spec::GpsReceiver;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::estimator::{ClockReading, Estimator, INTERVAL};
use crate::segment::Segment;
use crate::{chrony, receiver};

/// The interval between measurements on a machine without chrony. It doubles with each, up to [`MAX_INTERVAL`].
const IDLE_INTERVAL: Duration = Duration::from_secs(6);
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The address and paths through which an agent talks to chrony and to ClockBound clients.
#[derive(Debug, Clone)]
pub struct ClockConfig {
    /// The address of chrony's command port.
    pub chrony: SocketAddr,
    /// The socket of chrony's `SOCK` reference clock, which gets the GNSS receiver's time.
    pub socket: PathBuf,
    /// The shared memory file in which the clock error bound is published for ClockBound clients.
    pub segment: PathBuf,
}

/// Measures the machine's clock on demand.
#[derive(Debug)]
pub struct ClockMeter {
    chrony: SocketAddr,
    estimator: Estimator,
}

impl ClockMeter {
    /// The sampling interval that grading assumes.
    pub const INTERVAL: Duration = INTERVAL;

    /// Creates a meter that asks the chrony at this address.
    pub fn new(chrony: SocketAddr) -> Self {
        Self { chrony, estimator: Estimator::default() }
    }

    /// Measures the clock.
    pub async fn measure(&mut self) -> ClockReport {
        let reading = chrony::read(self.chrony).await.ok();
        let monotonic = || read(ClockId::Monotonic);
        let before = monotonic();
        let wall = read(ClockId::Realtime);
        let after = monotonic();
        self.estimator
            .update(reading, ClockReading { wall, monotonic: before, read_latency: after.saturating_sub(before) })
    }
}

/// Background tasks that measure the clock, publish its error bound, and read the GNSS receiver. Dropping it stops them.
#[derive(Debug)]
pub struct ClockMonitor {
    report: watch::Receiver<Option<ClockReport>>,
    receiver: watch::Sender<Option<GpsReceiver>>,
    _tasks: JoinSet<()>,
}

impl ClockMonitor {
    /// Starts a monitor, and returns after its first measurement. An agent that reported no bound at its start would lose the
    /// replicas that need one.
    pub async fn start(config: ClockConfig) -> Self {
        let (problem, problems) = watch::channel(None);
        let (receiver, declared) = watch::channel(None);
        let (sender, mut report) = watch::channel(None);
        let mut tasks = JoinSet::new();
        tasks.spawn(read_receivers(declared, config.socket.clone(), problem));
        tasks.spawn(measure(config, problems, sender));
        // This fails only if the task has ended, and then there is nothing to wait for.
        let _ = report.changed().await;
        Self { report, receiver, _tasks: tasks }
    }

    /// Subscribes to measurements. The value is `None` on a machine with neither chrony nor a GNSS receiver.
    pub fn reports(&self) -> watch::Receiver<Option<ClockReport>> {
        self.report.clone()
    }

    /// Sets the machine's GNSS receiver.
    pub fn set_receiver(&self, receiver: Option<&GpsReceiver>) {
        if self.receiver.borrow().as_ref() != receiver {
            self.receiver.send_replace(receiver.cloned());
        }
    }
}

async fn measure(
    config: ClockConfig,
    mut problems: watch::Receiver<Option<String>>,
    reports: watch::Sender<Option<ClockReport>>,
) {
    let mut meter = ClockMeter::new(config.chrony);
    let mut segment = None;
    let mut has_warned = false;
    let mut delay = INTERVAL;
    loop {
        let as_of = coarse_monotonic();
        let mut report = meter.measure().await;
        report.receiver = problems.borrow_and_update().clone().map(Into::into);
        let opened = match segment.take() {
            // The bound that a previous agent has left must be withdrawn.
            None if report.bound.is_some() || config.segment.exists() => Some(Segment::open(&config.segment)),
            open => open.map(Ok),
        };
        match opened.map(|opened| opened.and_then(|mut open| open.write(&report, as_of).map(|()| open))) {
            Some(Ok(open)) => segment = Some(open),
            Some(Err(error)) if !std::mem::replace(&mut has_warned, true) => {
                tracing::info!(%error, path = %config.segment.display(), "cannot publish the clock error bound");
            }
            _ => {}
        }
        let has_news = report.state != ClockState::NoDaemon || report.bound.is_some() || report.receiver.is_some();
        reports.send_replace(has_news.then_some(report));
        delay = if has_news { INTERVAL } else { (delay * 2).clamp(IDLE_INTERVAL, MAX_INTERVAL) };
        tokio::select! {
            () = sleep(delay) => {}
            // A receiver has been declared, and chrony may have come with it.
            Ok(()) = problems.changed(), if !has_news => delay = INTERVAL,
        }
    }
}

async fn read_receivers(
    mut declared: watch::Receiver<Option<GpsReceiver>>,
    socket: PathBuf,
    problem: watch::Sender<Option<String>>,
) {
    loop {
        problem.send_replace(None);
        let own = declared.borrow_and_update().clone();
        let reading = async {
            let Some(own) = own else { return pending().await };
            // A new system of the node may bring gpsd, or take it away.
            loop {
                let is_own = receiver::needs_builtin_reader(&own);
                tokio::select! {
                    () = receiver::feed(&own, &socket, &problem), if is_own => {}
                    () = async { while receiver::needs_builtin_reader(&own) == is_own { sleep(IDLE_INTERVAL).await } } => {}
                }
                problem.send_replace(None);
            }
        };
        tokio::select! {
            () = reading => {}
            changed = declared.changed() => if changed.is_err() { return },
        }
    }
}

fn read(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

/// Returns the time since the Unix epoch by the machine's clock.
pub(crate) fn wall() -> Duration {
    read(ClockId::Realtime)
}

/// Returns the time by the clock that ClockBound's clients read. It lags behind the precise one.
pub(crate) fn coarse_monotonic() -> Duration {
    read(ClockId::MonotonicCoarse)
}
