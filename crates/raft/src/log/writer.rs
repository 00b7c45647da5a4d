use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use openraft::storage::LogFlushed;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{oneshot, watch};

use super::flushed::Flushed;
use super::{Change, LogError, LogFiles};
use crate::blocking::{blocking, is_single};
use crate::types::{LogId, TypeConfig};

/// Writes the log to the disk, mostly in a thread of its own: waiting for the disk must not hold up other tasks.
///
/// All changes that queue up during one write are written together by the next one.
#[derive(Debug)]
pub(super) struct LogWriter {
    jobs: UnboundedSender<Job>,
    writing: WriterThread,
    disk: Arc<LogFiles>,
    progress: Arc<Progress>,
}

/// The thread that writes. In a runtime with only one thread, it is a task instead, so that simulations are
/// reproducible.
#[derive(Debug)]
enum WriterThread {
    Thread(thread::JoinHandle<()>),
    Task(tokio::task::JoinHandle<()>),
}

#[derive(Debug)]
struct Progress {
    flushed: Arc<Flushed>,
    /// The reason why entries could not be written that Raft already counts as written. After that, nothing is written
    /// any more.
    failure: watch::Sender<Option<String>>,
    /// The newest entry that is known to be committed, if the disk does not have this information yet. It needs no
    /// write of its own: without it, a restarted server just learns it from the leader again.
    committed: Mutex<Option<LogId>>,
    /// The number of changes that are queued or being written.
    pending: AtomicUsize,
    /// The duration of the last write, in microseconds.
    last_took: AtomicU64,
}

struct Job {
    change: Change,
    done: Completion,
}

enum Completion {
    Append(LogFlushed<TypeConfig>),
    /// Nobody waits for these entries, because Raft was told early that they are written. All later entries depend on
    /// them.
    Early,
    Other(oneshot::Sender<io::Result<()>>),
}

impl LogWriter {
    /// The maximum number of changes in one write.
    const MAX_CHANGES: usize = 256;
    /// The pause before a write is repeated that failed because the disk is full.
    const RETRY_PAUSE: Duration = Duration::from_millis(200);
    /// The duration of a write, in microseconds, up to which waiting for it costs less than having another thread do
    /// it.
    const MAX_INLINE: u64 = 500;

    /// Starts the writer. `last` is the index of the newest entry on the disk. `latency` is added to each write in a
    /// simulation.
    pub(super) fn start(disk: Arc<LogFiles>, last: u64, latency: Duration) -> io::Result<Self> {
        let (jobs, mut queue) = unbounded_channel();
        let progress = Arc::new(Progress {
            flushed: Arc::new(Flushed::new(last)),
            failure: watch::Sender::default(),
            committed: Mutex::default(),
            pending: AtomicUsize::new(0),
            last_took: AtomicU64::new(u64::MAX),
        });
        let shared = Arc::clone(&progress);
        let to = Arc::clone(&disk);
        let writing = if is_single() {
            WriterThread::Task(tokio::spawn(async move {
                while let Some(first) = queue.recv().await {
                    let mut write = Write::gather(first, &mut queue, &shared);
                    while !write.try_write(&to, &shared) {
                        tokio::time::sleep(Self::RETRY_PAUSE).await;
                    }
                    tokio::time::sleep(latency).await;
                    write.finish(&to, &shared);
                }
            }))
        } else {
            let run = move || {
                while let Some(first) = queue.blocking_recv() {
                    let mut write = Write::gather(first, &mut queue, &shared);
                    while !write.try_write(&to, &shared) {
                        thread::sleep(Self::RETRY_PAUSE);
                    }
                    write.finish(&to, &shared);
                }
            };
            WriterThread::Thread(thread::Builder::new().name("log-writer".into()).spawn(run)?)
        };
        Ok(Self { jobs, writing, disk, progress })
    }

    /// Waits until everything in the queue has been written.
    pub(super) async fn close(self) {
        drop((self.jobs, self.disk));
        let ended = match self.writing {
            WriterThread::Task(task) => task.await.map_err(|error| error.to_string()),
            WriterThread::Thread(thread) => match blocking(move || thread.join()).await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_)) => Err("it panicked".to_owned()),
                Err(error) => Err(error.to_string()),
            },
        };
        if let Err(error) = ended {
            tracing::warn!(error, "the log's writer did not end well");
        }
    }

    /// Returns the value that tells up to which entry the log is on the disk.
    pub(super) fn flushed(&self) -> Arc<Flushed> {
        Arc::clone(&self.progress.flushed)
    }

    /// Returns a receiver for the reason why entries could not be written after [`Self::append_early`] had reported
    /// them as written.
    pub(super) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.progress.failure.subscribe()
    }

    /// Records the newest committed entry with the next write.
    pub(super) fn committed(&self, committed: Option<LogId>) {
        *self.progress.committed.lock().unwrap_or_else(PoisonError::into_inner) = committed;
    }

    /// Writes entries, and then calls `done`. If the disk is fast and nothing is queued, the calling thread writes them
    /// itself, so that the answer does not wait for two threads to wake up.
    pub(super) fn append(&self, entries: Vec<(u64, Vec<u8>)>, done: LogFlushed<TypeConfig>) {
        let job = Job { change: Change::Append(entries), done: Completion::Append(done) };
        if self.can_write_inline() {
            let mut write = Write::of(vec![job.change], vec![job.done], &self.progress);
            if write.try_write(&self.disk, &self.progress) {
                write.finish(&self.disk, &self.progress);
            } else {
                write.changes.into_iter().zip(write.done).for_each(|(change, done)| self.queue(Job { change, done }));
            }
        } else {
            self.queue(job);
        }
    }

    /// Returns true if a write is likely to start at once and to be quick.
    fn can_write_inline(&self) -> bool {
        matches!(self.writing, WriterThread::Thread(_))
            && self.progress.pending.load(Ordering::Acquire) == 0
            && self.progress.last_took.load(Ordering::Relaxed) <= Self::MAX_INLINE
    }

    fn queue(&self, job: Job) {
        self.progress.pending.fetch_add(1, Ordering::AcqRel);
        if let Err(unsent) = self.jobs.send(job) {
            unsent.0.done.complete(Err(stopped()));
        }
    }

    /// Queues entries and calls `done` at once, before they are written. If they cannot be written, nothing is written
    /// any more.
    pub(super) fn append_early(&self, entries: Vec<(u64, Vec<u8>)>, done: LogFlushed<TypeConfig>) {
        self.progress.pending.fetch_add(1, Ordering::AcqRel);
        let sent = self.jobs.send(Job { change: Change::Append(entries), done: Completion::Early });
        done.log_io_completed(sent.map_err(|_| stopped()));
    }

    /// Writes another change, and returns when it is on the disk.
    pub(super) async fn write(&self, change: Change) -> io::Result<()> {
        let (done, made) = oneshot::channel();
        self.queue(Job { change, done: Completion::Other(done) });
        made.await.unwrap_or_else(|_| Err(stopped()))
    }
}

impl Completion {
    /// Reports the result to the code that waits for it.
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Append(flushed) => flushed.log_io_completed(result),
            Self::Early => {}
            // The caller may have stopped waiting.
            Self::Other(sender) => {
                let _ = sender.send(result);
            }
        }
    }
}

/// One write, and the callbacks that get its result.
struct Write {
    changes: Vec<Change>,
    committed: Option<LogId>,
    result: Result<(), String>,
    done: Vec<Completion>,
    /// The number of changes that came from the queue.
    queued: usize,
}

impl Write {
    /// Combines `first` and the jobs behind it in the queue into one write.
    fn gather(first: Job, queue: &mut UnboundedReceiver<Job>, progress: &Progress) -> Self {
        let mut changes = vec![first.change];
        let mut done = vec![first.done];
        while changes.len() < LogWriter::MAX_CHANGES
            && let Ok(job) = queue.try_recv()
        {
            changes.push(job.change);
            done.push(job.done);
        }
        let queued = done.len();
        Self { queued, ..Self::of(changes, done, progress) }
    }

    /// Creates a write with changes that were not queued.
    fn of(changes: Vec<Change>, done: Vec<Completion>, progress: &Progress) -> Self {
        let committed = progress.committed.lock().unwrap_or_else(PoisonError::into_inner).take();
        Self { changes, committed, result: Ok(()), done, queued: 0 }
    }

    /// Writes the changes. Returns false if the disk is full: then the caller must try again, and call [`Self::finish`]
    /// only after that. So the other servers merely see a slow disk.
    fn try_write(&mut self, disk: &LogFiles, progress: &Progress) -> bool {
        if let Some(failure) = &*progress.failure.borrow() {
            self.result = Err(failure.clone());
            return true;
        }
        let began = Instant::now();
        let written = disk.write(&self.changes, self.committed);
        let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        progress.last_took.store(took, Ordering::Relaxed);
        let is_full = written.as_ref().is_err_and(LogError::is_full);
        self.result = written.map_err(|error| error.to_string());
        !is_full
    }

    /// Publishes the result of the last attempt.
    fn finish(self, disk: &LogFiles, progress: &Progress) {
        match &self.result {
            Ok(()) => progress.flushed.set(self.changes.iter().fold(progress.flushed.get(), newest)),
            Err(error) if self.done.iter().any(|done| matches!(done, Completion::Early)) => {
                progress.failure.send_if_modified(|failure| failure.replace(error.clone()).is_none());
            }
            Err(_) => {}
        }
        progress.pending.fetch_sub(self.queued, Ordering::AcqRel);
        for done in self.done {
            done.complete(self.result.clone().map_err(io::Error::other));
        }
        if let Err(error) = disk.mark() {
            tracing::warn!(%error, "the last write's number cannot be recorded; damage to that write may go unnoticed");
        }
    }
}

/// Returns the index of the newest entry after `change`. `before` is the index before it.
fn newest(before: u64, change: &Change) -> u64 {
    match change {
        Change::Append(entries) => entries.last().map_or(before, |(index, _)| *index),
        Change::Truncate(from) => before.min(from.saturating_sub(1)),
        // The purged entries are part of a snapshot, so they count as written.
        Change::Purge(upto) => before.max(upto.index),
        Change::Vote(_) => before,
    }
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}
