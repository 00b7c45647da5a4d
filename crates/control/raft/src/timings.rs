use std::time::Duration;

/// The intervals, timeouts and snapshot limits of a group of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timings {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The time without heartbeats after which a leader's lease expires. From then on, its followers accept another
    /// leader.
    pub lease: Duration,
    /// The minimum election timeout, counted from lease expiry. Each follower picks a random timeout between this and `lease` for each
    /// campaign.
    pub election: Duration,
    /// The number of log entries between snapshots.
    pub snapshot_every: u64,
    /// The number of bytes of commands between snapshots.
    pub snapshot_bytes: u64,
    /// The number of log entries before the snapshot that are kept, so that a server that was away for a moment needs
    /// no snapshot.
    pub keep_entries: u64,
    /// The time that a request waits for a leader before it fails.
    pub leader_timeout: Duration,
}

impl Default for Timings {
    /// Returns timings with which a killed leader is replaced within 450 to 750 milliseconds, and a leader that stalls
    /// for 400 milliseconds keeps leading. Followers on busy machines wait up to three seconds longer.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(75),
            lease: Duration::from_millis(300),
            election: Duration::from_millis(150),
            snapshot_every: 5_000,
            snapshot_bytes: 64 << 20,
            keep_entries: 1_000,
            leader_timeout: Duration::from_secs(2),
        }
    }
}

impl Timings {
    /// Returns the default timings, scaled to the given heartbeat interval.
    pub fn with_heartbeat(heartbeat: Duration) -> Self {
        let usual = Self::default();
        let lease = heartbeat * 4;
        let election = heartbeat * 2;
        Self { heartbeat, lease, election, leader_timeout: usual.leader_timeout.max(lease * 2), ..usual }
    }

    pub(super) fn raft_config(&self) -> Result<openraft::Config, openraft::ConfigError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        openraft::Config {
            cluster_name: "icefield".into(),
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election),
            // The Raft library uses the longest election timeout as the lease.
            election_timeout_max: millis(self.lease),
            install_snapshot_timeout: millis(Duration::from_secs(60)),
            max_payload_entries: 1_000,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_every.max(1)),
            max_in_snapshot_log_to_keep: self.keep_entries,
            backoff: Some("25ms 50ms 100ms ...400ms".into()),
            enable_pre_vote: Some(true),
            // A restarted leader would raise the term, and unseat its successor.
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(true),
            ..openraft::Config::default()
        }
        .validate()
    }
}
