//! Keeps the standby copies on this node up to date, and turns them into volumes.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use icefield_api::{CopyFailure, CopyState, StandbyReport, VolumeCopy};
use icefield_backoff::Backoff;
use icefield_client::{HttpOptions, send_untrusted};
use icefield_plan::{Epoch, NodeConfig, PlannedStandby, StandbyId, VolumeId};
use icefield_runtime::time::unix_time;
use reqwest::{Body, StatusCode};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};
use tracing::Instrument as _;

use super::copy::CopyDirectory;
use super::{BUFFER_SIZE, Round};
use crate::Security;
use crate::outbox::Outbox;
use crate::volumes::VolumeStore;
use crate::volumes::fetch::{CONNECT_TIMEOUT, pump};

/// The delays after failed rounds. The next one makes both nodes read all data.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// The time for which the source may send nothing. It may read a large volume without finding a change. A dead machine is noticed sooner,
/// by TCP keepalives.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The time for which failures are not reported. The source may not have its config yet, or its agent may be restarting.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// The state of a standby on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeeperReport {
    report: StandbyReport,
    /// The state of the move with these epochs.
    moved: Option<(BTreeMap<VolumeId, Epoch>, CopyState)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Duty {
    Keep(PlannedStandby),
    Delete,
    /// Restored servers do not know it, and it may be the last copy.
    Salvage,
}

/// The standbys that this node keeps.
#[derive(Debug)]
pub(crate) struct StandbyKeepers {
    store: VolumeStore,
    security: Security,
    events: Outbox<KeeperReport>,
    keepers: BTreeMap<StandbyId, (watch::Sender<Duty>, Option<KeeperReport>)>,
    /// The standbys that a previous agent has left, until the first config says what becomes of them.
    found: Vec<StandbyId>,
    tasks: JoinSet<()>,
}

impl StandbyKeepers {
    pub(crate) fn new(store: VolumeStore, security: Security, events: Outbox<KeeperReport>) -> Self {
        let entries = std::fs::read_dir(store.dirs().standbys()).into_iter().flatten().flatten();
        let found = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        Self { store, security, events, keepers: BTreeMap::new(), found, tasks: JoinSet::new() }
    }

    /// Follows a new node config.
    pub(crate) fn sync(&mut self, config: &NodeConfig) {
        let own = |id: &StandbyId| config.standbys.get(id).filter(|planned| planned.to == config.node);
        let unplanned = if config.recovering { Duty::Salvage } else { Duty::Delete };
        let duty = |id: &StandbyId| own(id).cloned().map_or(unplanned.clone(), Duty::Keep);
        for id in self.found.drain(..).chain(config.standbys.keys().copied().filter(|id| own(id).is_some())) {
            self.keepers.entry(id).or_insert_with(|| {
                let (sender, duties) = watch::channel(duty(&id));
                let keeper = Keeper {
                    directory: CopyDirectory::new(self.store.clone(), id),
                    security: self.security.clone(),
                    events: self.events.clone(),
                    state: KeeperReport { report: StandbyReport::new(id), moved: None },
                    duties,
                    token: None,
                };
                self.tasks.spawn(keeper.run().instrument(tracing::info_span!("standby", %id)));
                (sender, None)
            });
        }
        self.keepers.retain(|id, (sender, _)| {
            sender.send_if_modified(|before| std::mem::replace(before, duty(id)) != *before);
            own(id).is_some()
        });
        while self.tasks.try_join_next().is_some() {}
    }

    pub(crate) fn record(&mut self, state: KeeperReport) {
        self.keepers.entry(state.report.id).and_modify(|(_, last)| *last = Some(state));
    }

    /// Returns the report of each standby, without its age.
    pub(crate) fn reports(&self) -> Vec<StandbyReport> {
        self.keepers.values().filter_map(|(_, state)| Some(state.as_ref()?.report.clone())).collect()
    }

    /// Iterates over the states of the volumes that move to a standby.
    pub(crate) fn copies(&self) -> impl Iterator<Item = VolumeCopy> {
        let moves = self.keepers.values().filter_map(|(_, state)| state.as_ref()?.moved.as_ref());
        moves.flat_map(|(epochs, state)| {
            epochs.iter().map(|(id, epoch)| VolumeCopy { id: *id, epoch: *epoch, state: state.clone() })
        })
    }
}

/// The task of one standby. Nothing else touches its directory, and it never leaves a blocking operation running.
struct Keeper {
    directory: CopyDirectory,
    security: Security,
    events: Outbox<KeeperReport>,
    state: KeeperReport,
    duties: watch::Receiver<Duty>,
    /// The token of the last round, unless one has failed since.
    token: Option<u64>,
}

impl Keeper {
    async fn run(mut self) {
        let mut failures = 0;
        let mut failing_since = None;
        loop {
            let duty = self.duties.borrow_and_update().clone();
            let Duty::Keep(planned) = duty else { return self.retire(duty == Duty::Salvage).await };
            let delay = match self.step(&planned).await {
                Ok(has_more) => {
                    (failures, failing_since, self.state.report.failure) = (0, None, None);
                    if has_more { Duration::ZERO } else { Duration::MAX }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => Duration::ZERO,
                Err(error) => {
                    self.fail(&planned, &error, failing_since.get_or_insert_with(Instant::now).elapsed());
                    failures += 1;
                    RETRIES.delay(failures - 1)
                }
            };
            // A sender is dropped only after its last duty.
            tokio::select! {
                () = sleep(delay) => {}
                _ = self.duties.changed() => {}
            }
        }
    }

    /// Does the next thing that is due. Returns false if nothing more is, until the config changes.
    async fn step(&mut self, planned: &PlannedStandby) -> io::Result<bool> {
        let stored = self.blocking(|directory| directory.recover()).await?;
        let promoted = stored.as_ref().and_then(|stored| stored.promoted.clone());
        if promoted.is_some() && promoted.as_ref() != planned.promotion.as_ref().map(|promotion| &promotion.epochs) {
            // The move was aborted too late. Its volumes are orphans, and a new copy begins.
            self.token = None;
            return self.blocking(|directory| directory.delete()).await.map(|()| true);
        }
        self.state.report.copy = stored.as_ref().map(|stored| stored.copy.clone());
        self.state.report.progress = None;
        if let Some(promotion) = &planned.promotion {
            let epochs = promotion.epochs.clone();
            if promoted.is_some() {
                return Ok(self.end_move(epochs, CopyState::Done));
            } else if let Some(stored) = stored.filter(|stored| promotion.accepts(&stored.copy.epochs)) {
                return self.blocking(|directory| directory.promote(stored, epochs)).await.map(|()| true);
            } else if promotion.is_failover {
                return Ok(self.end_move(epochs, CopyState::Failed { reason: CopyFailure::NoCopy }));
            }
        }
        self.events.send(self.state.clone());
        if planned.volumes.is_empty() {
            return Ok(false);
        }
        let round = self.fetch_round(planned).await?;
        self.token = Some(round.token);
        self.state.moved = round.switchover.map(|epochs| (epochs, CopyState::CaughtUp));
        Ok(true)
    }

    /// Reports the end of a move. Returns false, because nothing more is due.
    fn end_move(&mut self, epochs: BTreeMap<VolumeId, Epoch>, state: CopyState) -> bool {
        self.state.moved = Some((epochs, state));
        self.events.send(self.state.clone());
        false
    }

    fn fail(&mut self, planned: &PlannedStandby, error: &io::Error, failing_for: Duration) {
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        if failing_for < QUIET_TIME && !is_full {
            return;
        }
        tracing::warn!(from = %planned.from, %error, throttled = true, "cannot update the standby");
        let message = if is_full { format!("the disk of {} is too full", planned.to) } else { error.to_string() };
        self.state.report.failure = Some(message.into());
        if let Some(promotion) = planned.promotion.as_ref().filter(|_| is_full || failing_for > CONNECT_TIMEOUT) {
            let reason = match promotion.is_failover {
                _ if is_full => CopyFailure::DiskFull,
                true => CopyFailure::Unwritable,
                false => CopyFailure::Unreachable,
            };
            self.state.moved = Some((promotion.epochs.clone(), CopyState::Failed { reason }));
        }
        self.events.send(self.state.clone());
    }

    /// Receives the next round.
    ///
    /// # Errors
    /// [`ErrorKind::Interrupted`] if it should be asked for again at once.
    async fn fetch_round(&mut self, planned: &PlannedStandby) -> io::Result<Round> {
        let asked = unix_time();
        let response = self.request(planned).await?;
        let (near, far) = tokio::io::duplex(BUFFER_SIZE);
        let (far, volumes) = (SyncIoBridge::new(far), planned.volumes.clone());
        let (events, state) = (self.events.clone(), self.state.clone());
        let report = move |progress| {
            let report = StandbyReport { progress: Some(progress), ..state.report.clone() };
            events.send(KeeperReport { report, ..state.clone() });
        };
        let receiving = self.blocking(move |directory| directory.receive(&volumes, far, asked, report));
        let body = StreamReader::new(response.bytes_stream().map_err(io::Error::other));
        match tokio::join!(self.unless_replanned(planned, pump(body, near, SILENCE_TIMEOUT)), receiving) {
            (Err(cause), Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Err(cause),
            (_, received) => received,
        }
    }

    async fn request(&mut self, planned: &PlannedStandby) -> io::Result<reqwest::Response> {
        let options = HttpOptions { separate_connections: true, ..HttpOptions::default() };
        let client = self.security.node_http_client(options, &planned.from).client();
        let url = format!("{}/v1/standbys/{}", planned.url, self.state.report.id);
        let send = async |request| {
            let response = send_untrusted(request).await;
            response
                .map_err(|error| io::Error::other(format!("cannot reach {}: {}", planned.from, error.without_url())))
        };
        let response = if let Some(token) = self.token.take() {
            self.unless_replanned(planned, send(client.post(format!("{url}?after={token}")))).await?
        } else {
            let (near, far) = tokio::io::duplex(BUFFER_SIZE);
            let (near, volumes) = (SyncIoBridge::new(near), Vec::from_iter(planned.volumes.keys().copied()));
            let writing = self.blocking(move |directory| directory.write_inventory(&volumes, near));
            let request = client.post(url).body(Body::wrap_stream(ReaderStream::new(far)));
            match tokio::join!(self.unless_replanned(planned, send(request)), writing) {
                // With a part of the inventory, the source would take the other blocks for holes.
                (Ok(response), Err(error)) if response.status().is_success() => return Err(error),
                (response, _) => response?,
            }
        };
        match response.status() {
            StatusCode::OK => Ok(response),
            StatusCode::CONFLICT => Err(ErrorKind::Interrupted.into()),
            status => Err(io::Error::other(format!("{} responds with the status {status}", planned.from))),
        }
    }

    /// Runs `work` until the config makes a round of `planned` pointless.
    async fn unless_replanned<T>(
        &self,
        planned: &PlannedStandby,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let is_other = |duty: &Duty| match duty {
            Duty::Keep(now) => {
                (&now.from, &now.url) != (&planned.from, &planned.url)
                    || !now.volumes.keys().eq(planned.volumes.keys())
                    || now.promotion.as_ref().is_some_and(|promotion| promotion.is_failover)
            }
            Duty::Delete | Duty::Salvage => true,
        };
        let mut duties = self.duties.clone();
        tokio::select! {
            result = work => result,
            _ = async { duties.wait_for(is_other).await.map(drop) } => Err(ErrorKind::Interrupted.into()),
        }
    }

    /// Deletes the copy. With `salvages`, it first becomes orphans, whose epoch is lower than that of any other copy.
    async fn retire(&self, salvages: bool) {
        let retired = self.blocking(move |directory| {
            if let Some(stored) = directory.recover()?.filter(|stored| salvages && stored.promoted.is_none()) {
                let epochs = stored.copy.epochs.keys().map(|id| (*id, Epoch::new(0))).collect();
                directory.promote(stored, epochs)?;
            }
            directory.delete()
        });
        if let Err(error) = retired.await {
            tracing::warn!(%error, "cannot remove the standby; will retry when the agent restarts");
        }
        self.events.send(self.state.clone());
    }

    /// Begins `work` on another thread.
    fn blocking<T: Send + 'static, F: FnOnce(CopyDirectory) -> io::Result<T> + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let directory = self.directory.clone();
        let handle = spawn_blocking(move || work(directory));
        async { handle.await.map_err(io::Error::other)? }
    }
}
