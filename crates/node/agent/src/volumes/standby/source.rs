//! Feeds the standbys of this node's volumes.
//!
//! On btrfs, a round reads a snapshot. Elsewhere it copies while the replicas run, and then pauses them for a final pass. That pass writes to
//! a local file, so that the network cannot prolong the pause.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Seek as _, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Extension, Router};
use futures_util::TryStreamExt as _;
use icefield_api::{ErrorCode, VolumeFault};
use icefield_archive::{MirrorRecord, MirrorSender};
use icefield_fs::untrusted::disk_usage;
use icefield_plan::{Epoch, NodeConfig, PlannedStandby, Promotion, StandbyId, VolumeId, VolumeSend};
use icefield_runtime::process::lock_holder;
use icefield_runtime::time::unix_time;
use icefield_spec::Bytes;
use parking_lot::Mutex;
use rustix::fs::syncfs;
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use super::{BUFFER_SIZE, Frame, Round, Sink, read_records, write_records};
use crate::api::error_response;
use crate::backups::capture::{CaptureError, Capturer, FREEZE_LIMIT, retry, unreplaced};
use crate::volumes::routes::RequestingNode;
use crate::volumes::{MEASURE_TIMEOUT, VolumeHolds, available_space, btrfs};

/// The interval between checks whether a round is due, and that during a switchover, where it adds to the downtime.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(10)];
/// The interval between frames while no round is due. Writing shows that the keeper has left.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The multiple of a pause for which the replicas run before the next. If rounds cannot keep up, the copy ages, but the service serves.
const REST_PER_PAUSE: u32 = 9;

/// The standbys that this node feeds.
#[derive(Debug, Clone)]
pub(crate) struct StandbySources {
    holds: VolumeHolds,
    capturer: Capturer,
    feeds: Arc<Mutex<BTreeMap<StandbyId, Feed>>>,
}

#[derive(Debug)]
struct Feed {
    planned: PlannedStandby,
    /// Ends the current request.
    current: CancellationToken,
    /// The end of the rest after the last pause.
    rested_at: Instant,
    /// The state after the last round, while no request has it.
    session: Option<FeedSession>,
}

/// The knowledge of what the keeper has.
#[derive(Debug, Default)]
struct FeedSession {
    senders: BTreeMap<VolumeId, MirrorSender>,
    last: Option<LastRound>,
}

#[derive(Debug)]
struct LastRound {
    token: u64,
    began: Instant,
    /// The instant that it shows.
    taken: Instant,
    epochs: BTreeMap<VolumeId, Epoch>,
    promotion: Option<Promotion>,
}

impl StandbySources {
    pub(crate) fn new(holds: VolumeHolds, capturer: Capturer) -> Self {
        Self { holds, capturer, feeds: Arc::default() }
    }

    /// Follows a new node config.
    pub(crate) fn sync(&self, config: &NodeConfig) {
        let own =
            config.standbys.iter().filter(|(_, planned)| planned.from == config.node && !planned.volumes.is_empty());
        let feeds = &mut *self.feeds.lock();
        let mut before = std::mem::take(feeds);
        for (id, planned) in own {
            let planned = planned.clone();
            feeds.insert(
                *id,
                match before.remove(id) {
                    Some(feed) => Feed { planned, ..feed },
                    None => {
                        Feed { planned, current: CancellationToken::new(), rested_at: Instant::now(), session: None }
                    }
                },
            );
        }
        before.values().for_each(|feed| feed.current.cancel());
    }

    /// Returns `None` if it feeds no standby, and otherwise whether one is taking over.
    pub(crate) fn is_switching_over(&self) -> Option<bool> {
        self.feeds.lock().values().map(|feed| feed.planned.promotion.is_some()).max()
    }

    /// Returns the route for other nodes.
    pub(crate) fn peer_routes(&self) -> Router {
        Router::new().route("/v1/standbys/{id}", post(serve)).with_state(self.clone())
    }
}

#[derive(Deserialize)]
struct RoundQuery {
    /// The token of the keeper's last round. Without it, the body is the keeper's inventory.
    after: Option<u64>,
}

async fn serve(
    State(sources): State<StandbySources>,
    Extension(RequestingNode(node)): Extension<RequestingNode>,
    Path(id): Path<StandbyId>,
    Query(RoundQuery { after }): Query<RoundQuery>,
    body: Body,
) -> Response {
    let (received, cancelled) = (Instant::now(), CancellationToken::new());
    let (planned, session) = {
        let mut feeds = sources.feeds.lock();
        let Some(feed) = feeds.get_mut(&id).filter(|feed| node.is_none_or(|node| node == feed.planned.to)) else {
            return error_response(ErrorCode::NotFound, "the requesting node keeps no such standby");
        };
        std::mem::replace(&mut feed.current, cancelled.clone()).cancel();
        let is_next = |session: &FeedSession| session.last.as_ref().map(|last| last.token) == after;
        (feed.planned.clone(), feed.session.take().filter(is_next))
    };
    let mut request = RoundRequest { sources, id, planned, received, cancelled };
    let session = match session {
        Some(session) => session,
        None if after.is_some() => return error_response(ErrorCode::Conflict, "that round is unknown"),
        None => {
            let inventory = SyncIoBridge::new(StreamReader::new(body.into_data_stream().map_err(io::Error::other)));
            let reading = spawn_blocking(move || request.read_inventory(inventory).map(|session| (request, session)));
            match reading.await.map_err(io::Error::other).flatten() {
                Ok(read) => {
                    request = read.0;
                    read.1
                }
                Err(error) => return error_response(ErrorCode::Invalid, format!("cannot read the inventory: {error}")),
            }
        }
    };
    let (near, far) = tokio::io::duplex(BUFFER_SIZE);
    let mut near = BufWriter::new(SyncIoBridge::new(near));
    spawn_blocking(move || {
        if let Err(error) = request.respond(session, &mut near) {
            // If this fails too, the keeper has left, and knows why.
            if Frame::Failed(error.to_string()).write(&mut near).is_ok() && !request.cancelled.is_cancelled() {
                tracing::warn!(standby = %id, %error, throttled = true, "cannot feed a standby");
            }
        }
    });
    Body::from_stream(ReaderStream::with_capacity(far, BUFFER_SIZE)).into_response()
}

/// A request for one round. All methods block.
struct RoundRequest {
    sources: StandbySources,
    id: StandbyId,
    planned: PlannedStandby,
    received: Instant,
    cancelled: CancellationToken,
}

impl RoundRequest {
    fn read_inventory(&self, from: impl io::Read) -> io::Result<FeedSession> {
        let mut from = BufReader::new(from);
        let mut session = FeedSession::default();
        while let Some(frame) = Frame::read(&mut from)? {
            let Frame::Records(id) = frame else { return Err(io::ErrorKind::InvalidData.into()) };
            if !self.planned.volumes.contains_key(&id) {
                return Err(io::Error::other(format!("{id} has no such standby")));
            }
            let sender = session.senders.entry(id).or_insert_with(|| MirrorSender::new(&self.data(id)));
            read_records(&mut from, &mut |record| self.check(None).and_then(|()| sender.inherit(record)))?;
        }
        Ok(session)
    }

    fn respond(&mut self, mut session: FeedSession, to: &mut impl Write) -> Result<(), CaptureError> {
        let sends = self.wait_until_due(session.last.as_ref(), to)?;
        if !session.senders.keys().eq(self.planned.volumes.keys()) {
            return Err(io::Error::other("the standby has another list of volumes").into());
        }
        let began = Instant::now();
        let (taken, pause) = match &sends {
            Some(sends) => self.send_last_changes(sends, &mut session, to)?,
            None => self.send_capture(&mut session, to)?,
        };
        let epochs = sends.map_or_else(
            || self.planned.epochs(),
            |sends| sends.iter().map(|send| (send.original.id, send.epoch)).collect(),
        );
        let promotion = self.planned.promotion.clone();
        let token = session.last.map_or(unix_time().millis(), |last| last.token + 1);
        let switchover = promotion.as_ref().map(|promotion| promotion.epochs.clone());
        let round = Round {
            token,
            after: (taken - self.received).into(),
            pause: pause.into(),
            epochs: epochs.clone(),
            switchover,
        };
        session.last = Some(LastRound { token, began, taken, epochs, promotion });
        if let Some(feed) = self.sources.feeds.lock().get_mut(&self.id).filter(|_| !self.cancelled.is_cancelled()) {
            feed.session = Some(session);
        }
        Ok(Frame::Complete(round).write(to)?)
    }

    /// Waits for the next round, and keeps `planned` up to date. Returns the sends of a switchover if its replicas have stopped.
    fn wait_until_due(&mut self, last: Option<&LastRound>, to: &mut impl Write) -> io::Result<Option<Vec<VolumeSend>>> {
        let mut written_at = Instant::now();
        loop {
            self.check(None)?;
            let rested_at = self.sources.feeds.lock().get(&self.id).map(|feed| {
                self.planned = feed.planned.clone();
                feed.rested_at
            });
            let outgoing = self.outgoing();
            if let Some((sends, true)) = outgoing {
                return Ok(Some(sends));
            }
            let is_switching = self.planned.promotion.is_some();
            let due = match last {
                Some(last) if is_switching && last.promotion != self.planned.promotion => None,
                Some(last) if last.epochs == self.planned.epochs() => rested_at.max(Some(self.next_round(last))),
                _ => rested_at,
            };
            if outgoing.is_none() && due.is_none_or(|due| due <= Instant::now()) {
                return Ok(None);
            }
            if written_at.elapsed() >= IDLE_INTERVAL {
                written_at = Instant::now();
                Frame::Idle.write(&mut *to)?;
            }
            sleep(POLL_INTERVALS[usize::from(is_switching)]);
        }
    }

    /// Returns the latest time to begin a round that is complete before `last` is too old, even if it takes twice as long.
    fn next_round(&self, last: &LastRound) -> Instant {
        let max_age = self.planned.max_age.duration();
        let margin = (2 * (self.received - last.began)).max(max_age / 10);
        last.taken + max_age.saturating_sub(margin).max(IDLE_INTERVAL)
    }

    /// Returns the sends of a switchover whose cutover has begun, and whether nothing can write any more.
    fn outgoing(&self) -> Option<(Vec<VolumeSend>, bool)> {
        let epochs = &self.planned.promotion.as_ref()?.epochs;
        let published = self.sources.holds.volumes().sends.clone();
        let outgoing = |(id, epoch)| published.get(id).filter(|one| one.send.cutover && one.send.epoch == epoch);
        let all: Vec<_> = epochs.iter().map(|(id, epoch)| outgoing((id, *epoch))).collect::<Option<_>>()?;
        // A process that this agent does not manage could still be writing.
        let is_unlocked = |id: &VolumeId| matches!(lock_holder(&self.dirs().volume(*id).lock()), Ok(None));
        let is_quiesced = all.iter().all(|one| one.is_quiesced) && epochs.keys().all(is_unlocked);
        Some((all.into_iter().map(|one| one.send.clone()).collect(), is_quiesced))
    }

    fn send_last_changes(
        &self,
        sends: &[VolumeSend],
        session: &mut FeedSession,
        to: &mut impl Write,
    ) -> Result<(Instant, Duration), CaptureError> {
        sends.iter().try_for_each(|send| self.sources.holds.store().seal(send))?;
        self.pass(session, &mut *to, None, |_, sender, sink| sender.final_pass(sink))?;
        // After an abort, the replicas may have written during the pass.
        if self.outgoing().is_none_or(|(_, is_quiesced)| !is_quiesced) {
            return Err(io::Error::other("the switchover was aborted").into());
        }
        Ok((Instant::now(), Duration::ZERO))
    }

    /// Sends the volumes as they are at one instant. Returns that, and the time for which their users were paused.
    fn send_capture(
        &self,
        session: &mut FeedSession,
        to: &mut impl Write,
    ) -> Result<(Instant, Duration), CaptureError> {
        let ids = Vec::from_iter(self.planned.volumes.keys().copied());
        let mut can_snapshot = true;
        let mut size = 0;
        for id in &ids {
            self.check_original(*id)?;
            can_snapshot &= btrfs::can_snapshot(&self.data(*id), &|| self.check(None))?;
            if session.last.is_none() {
                size += disk_usage(&self.data(*id), MEASURE_TIMEOUT)?;
            }
        }
        Frame::Size(Bytes::new(size)).write(&mut *to)?;
        let scratch = self.dirs().incomplete_volumes();
        fs::create_dir_all(&scratch)?;
        unreplaced(self.dirs(), &ids, || {
            if can_snapshot {
                let snapshots = Snapshots(tempfile::Builder::new().prefix("standby-").tempdir_in(&scratch)?);
                let taken = SystemTime::now();
                // A snapshot writes the dirty pages first. Writing most of them now shortens the pause.
                syncfs(File::open(&scratch)?).map_err(io::Error::from)?;
                let paused = self.without_writers(&ids, |_| {
                    snapshots.clear()?;
                    ids.iter().try_for_each(|id| btrfs::snapshot(&self.data(*id), &snapshots.of(*id)))
                })?;
                self.pass(session, &mut *to, None, |id, sender, sink| {
                    sender.snapshot_pass(&snapshots.of(id), taken, sink)
                })?;
                return Ok(paused);
            }
            self.pass(session, &mut *to, None, |_, sender, sink| sender.precopy(sink))?;
            // The records of a disturbed attempt stay in it, because the senders count them as sent.
            let mut spool = tempfile::tempfile_in(&scratch)?;
            let paused = self.without_writers(&ids, |deadline| {
                self.pass(session, &mut spool, deadline, |_, sender, sink| sender.final_pass(sink))
            })?;
            spool.rewind()?;
            io::copy(&mut spool, to)?;
            Ok(paused)
        })
    }

    /// Fails unless the disk has the planned data. Anything else would replace the last good copy.
    fn check_original(&self, id: VolumeId) -> Result<(), CaptureError> {
        let (store, original) = (self.sources.holds.store(), &self.planned.volumes[&id].original);
        match store.inspect(id) {
            _ if store.has_pending_load(id) => Err(CaptureError::Loading(id)),
            Some(stored) if VolumeFault::of(original, Some(&stored)).is_none() => Ok(()),
            _ => Err(CaptureError::Unavailable(id)),
        }
    }

    /// Writes the records of one pass over each volume. With a `deadline`, `to` is a file on this node.
    fn pass(
        &self,
        session: &mut FeedSession,
        mut to: impl Write,
        deadline: Option<Instant>,
        run: impl Fn(VolumeId, &mut MirrorSender, &mut Sink<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        session.senders.iter_mut().try_for_each(|(id, sender)| {
            write_records(&mut to, *id, |sink| {
                run(*id, sender, &mut |record| {
                    let is_spooled = deadline.is_some() && matches!(record, MirrorRecord::Write { .. });
                    if is_spooled && available_space(&self.dirs().volumes())? == 0 {
                        return Err(io::Error::other(format!("the disk of {} is full", self.planned.from)));
                    }
                    self.check(deadline).and_then(|()| sink(record))
                })
            })
        })
    }

    /// Runs `copy` while nothing writes, and returns when that began and for how long it has paused the writers.
    fn without_writers(
        &self,
        ids: &[VolumeId],
        mut copy: impl FnMut(Option<Instant>) -> io::Result<()>,
    ) -> Result<(Instant, Duration), CaptureError> {
        let mut paused = (Instant::now(), Duration::ZERO);
        let result = retry(|| {
            paused.1 += self.sources.capturer.without_writers(ids, &self.cancelled, |deadline| {
                paused.0 = Instant::now();
                copy(deadline)
            })?;
            Ok(())
        });
        let rest = REST_PER_PAUSE * if matches!(result, Err(CaptureError::TooSlow)) { FREEZE_LIMIT } else { paused.1 };
        self.sources.feeds.lock().entry(self.id).and_modify(|feed| feed.rested_at = Instant::now() + rest);
        result.map(|()| paused)
    }

    fn check(&self, deadline: Option<Instant>) -> io::Result<()> {
        if self.cancelled.is_cancelled() {
            return Err(io::Error::other("the standby was moved or removed"));
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }

    const fn dirs(&self) -> &icefield_runtime::data::DataDir {
        self.sources.holds.store().dirs()
    }

    fn data(&self, id: VolumeId) -> PathBuf {
        self.dirs().volume(id).data()
    }
}

/// A directory of btrfs snapshots, which are deleted when this is dropped, or by the next agent.
struct Snapshots(tempfile::TempDir);

impl Snapshots {
    fn of(&self, id: VolumeId) -> PathBuf {
        self.0.path().join(id.to_string())
    }

    fn clear(&self) -> io::Result<()> {
        fs::read_dir(self.0.path())?.try_for_each(|entry| btrfs::delete_tree(&entry?.path()))
    }
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            tracing::warn!(%error, "cannot delete the snapshots in {}", self.0.path().display());
        }
    }
}
