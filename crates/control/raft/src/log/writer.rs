use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::{Change, LogError, LogFiles};
use crate::blocking::{blocking, is_single_threaded};
use crate::types::{LogId, TypeConfig};

/// Writes the log on a dedicated thread, so that fsync does not block other tasks.
///
/// All changes that queue up during one write are written together by the next one.
#[derive(Debug)]
pub(super) struct LogWriter {
    jobs: UnboundedSender<Job>,
    writing: WriterThread,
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
    /// The index of the newest entry on the disk.
    flushed: Arc<AtomicU64>,
    /// The newest entry that is known to be committed, if the disk does not have this information yet. It needs no
    /// write of its own: without it, a restarted server just learns it from the leader again.
    committed: Mutex<Option<LogId>>,
}

struct Job {
    change: Change,
    done: Completion,
}

enum Completion {
    Append(IOFlushed<TypeConfig>),
    Other(oneshot::Sender<io::Result<()>>),
}

impl LogWriter {
    /// The maximum number of changes in one write.
    const MAX_CHANGES: usize = 256;
    /// The retry interval for a write that failed because the disk is full.
    const RETRY_INTERVAL: Duration = Duration::from_millis(200);

    /// Starts the writer. `last` is the index of the newest entry on the disk. `latency` is added to each write in a
    /// simulation.
    pub(super) fn start(disk: Arc<LogFiles>, last: u64, latency: Duration) -> io::Result<Self> {
        let (jobs, mut queue) = unbounded_channel();
        let progress = Arc::new(Progress { flushed: Arc::new(last.into()), committed: Mutex::default() });
        let shared = Arc::clone(&progress);
        let writing = if is_single_threaded() {
            WriterThread::Task(tokio::spawn(async move {
                while let Some(first) = queue.recv().await {
                    let mut write = Write::gather(first, &mut queue, &shared);
                    while !write.try_write(&disk) {
                        tokio::time::sleep(Self::RETRY_INTERVAL).await;
                    }
                    tokio::time::sleep(latency).await;
                    write.finish(&disk, &shared);
                }
            }))
        } else {
            let run = move || {
                while let Some(first) = queue.blocking_recv() {
                    let mut write = Write::gather(first, &mut queue, &shared);
                    while !write.try_write(&disk) {
                        thread::sleep(Self::RETRY_INTERVAL);
                    }
                    write.finish(&disk, &shared);
                }
            };
            WriterThread::Thread(thread::Builder::new().name("log-writer".into()).spawn(run)?)
        };
        Ok(Self { jobs, writing, progress })
    }

    /// Waits until everything in the queue has been written.
    pub(super) async fn close(self) {
        drop(self.jobs);
        let ended = match self.writing {
            WriterThread::Task(task) => task.await.map_err(|error| error.to_string()),
            WriterThread::Thread(thread) => match blocking(move || thread.join()).await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_)) => Err("the writer thread panicked".to_owned()),
                Err(error) => Err(error.to_string()),
            },
        };
        if let Err(error) = ended {
            tracing::warn!(error, "the Raft log writer did not shut down cleanly");
        }
    }

    /// Returns the index of the newest entry on the disk, which is kept up to date.
    pub(super) fn flushed(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.progress.flushed)
    }

    /// Records the newest committed entry with the next write.
    pub(super) fn committed(&self, committed: Option<LogId>) {
        *self.progress.committed.lock() = committed;
    }

    /// Queues entries, and calls `done` when they are on the disk.
    pub(super) fn append(&self, entries: Vec<(u64, Vec<u8>)>, done: IOFlushed<TypeConfig>) {
        self.queue(Job { change: Change::Append(entries), done: Completion::Append(done) });
    }

    fn queue(&self, job: Job) {
        if let Err(unsent) = self.jobs.send(job) {
            unsent.0.done.complete(Err(stopped()));
        }
    }

    /// Writes another change, and returns when it is on the disk.
    pub(super) async fn write(&self, change: Change) -> io::Result<()> {
        let (done, made) = oneshot::channel();
        self.queue(Job { change, done: Completion::Other(done) });
        made.await.unwrap_or_else(|_| Err(stopped()))
    }
}

impl Completion {
    /// Notifies the waiter of the result.
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Append(flushed) => flushed.io_completed(result),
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
    /// The index of the newest entry after this write.
    newest: u64,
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
        let newest = changes.iter().fold(progress.flushed.load(Ordering::Acquire), newest);
        // The other servers may have committed entries that are still queued here.
        let mut committed = progress.committed.lock();
        let committed = committed.take_if(|committed| committed.index <= newest);
        Self { changes, committed, result: Ok(()), done, newest }
    }

    /// Writes the changes. Returns false if the disk is full: then the caller must try again, and call [`Self::finish`]
    /// only after that. So the other servers merely see a slow disk.
    fn try_write(&mut self, disk: &LogFiles) -> bool {
        let written = disk.write(&self.changes, self.committed);
        let is_full = written.as_ref().is_err_and(LogError::is_full);
        self.result = written.map_err(|error| error.to_string());
        !is_full
    }

    /// Publishes the result of the last attempt.
    fn finish(self, disk: &LogFiles, progress: &Progress) {
        if self.result.is_ok() {
            progress.flushed.store(self.newest, Ordering::Release);
        }
        for done in self.done {
            done.complete(self.result.clone().map_err(io::Error::other));
        }
        if let Err(error) = disk.mark() {
            tracing::warn!(%error, "cannot record the last write's sequence number; corruption of that write may go undetected");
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
    io::Error::new(io::ErrorKind::BrokenPipe, "the Raft log is closed")
}
