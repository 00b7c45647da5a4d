//! A follower's failure detector for its leader, corrected for its own stalls.
//!
//! On a busy or suspended machine, a follower misses heartbeats that were sent in time, or that an equally starved leader sends a
//! moment later. Raft's timers would start an election then. So silence is counted in ticks, which a stall drops, as etcd does. And
//! a server that has lately been scheduled late waits longer (Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More
//! Accurate Failure Detection", 2018).

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::timings::Timings;
use super::types::{Raft, Vote};

/// The timeout penalty, as a multiple of a tick's delay.
const PENALTY_FACTOR: u32 = 4;
/// The maximum penalty. It bounds the failover time on a permanently overloaded machine.
const MAX_PENALTY: Duration = Duration::from_secs(3);
/// The decay factor of the penalty per tick. With the default timings, the half-life is five seconds.
const PENALTY_DECAY: f64 = 0.99;

/// Tracks the time since the leader's last message.
#[derive(Debug)]
pub(super) struct LeaderContact {
    silence: Mutex<Silence>,
    /// True while the leader has been unreachable for so long that it does not count as known.
    is_silent: watch::Sender<bool>,
    timings: Timings,
}

#[derive(Debug, Default)]
struct Silence {
    /// The time since the leader's last message, without the time in which this process did not run.
    observed: Duration,
    /// The extra time to wait because of this server's recent stalls.
    penalty: Duration,
}

impl LeaderContact {
    pub(super) fn new(timings: Timings) -> Self {
        Self { silence: Mutex::default(), is_silent: watch::Sender::new(false), timings }
    }

    /// Records the arrival of a message with this vote, unless a former leader has sent it.
    pub(super) fn note(&self, raft: &Raft, vote: &Vote) {
        if *vote >= raft.metrics().borrow_watched().vote {
            self.lock().observed = Duration::ZERO;
            self.set_silent(false);
        }
    }

    /// Returns true if the leader has been unreachable for too long to blame a stall of this server.
    pub(super) fn is_missing(&self) -> bool {
        let silence = self.lock();
        silence.observed >= self.timings.lease + silence.penalty
    }

    /// Returns a receiver that is true while the leader is unreachable.
    pub(super) fn watch_unreachable(&self) -> watch::Receiver<bool> {
        self.is_silent.subscribe()
    }

    /// Runs the tick loop until cancelled.
    pub(super) async fn run(self: Arc<Self>) {
        let Timings { heartbeat, lease, election, .. } = self.timings;
        loop {
            let due = Instant::now() + heartbeat;
            sleep(heartbeat).await;
            let mut silence = self.lock();
            silence.observed += heartbeat;
            let penalty = (due.elapsed() * PENALTY_FACTOR).min(MAX_PENALTY);
            silence.penalty = silence.penalty.mul_f64(PENALTY_DECAY).max(penalty);
            self.set_silent(silence.observed > lease + election + silence.penalty);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Silence> {
        self.silence.lock()
    }

    fn set_silent(&self, is_silent: bool) {
        self.is_silent.send_if_modified(|before| std::mem::replace(before, is_silent) != is_silent);
    }
}
