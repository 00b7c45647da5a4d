use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::source::{NarUnavailable, Source, with_causes};
use super::{FetchError, Fetcher};
use crate::compression::Compression;
use crate::directory::{Directory, TempFile};
use crate::hash::Hash;
use crate::narinfo::NarInfo;
use crate::verifier::NarVerifier;

/// The maximum number of attempts per source when the connection drops.
const MAX_ATTEMPTS: usize = 3;
/// The retry window for busy peers, before failing over to other sources.
const BUSY_RETRY_WINDOW: Duration = Duration::from_secs(60);
/// The read size for a client, in bytes. Up to `BUFFERED_CHUNKS` chunks are buffered.
const CHUNK_SIZE: u64 = 256 << 10;
const BUFFERED_CHUNKS: usize = 2;

/// An in-flight NAR download. All clients that request the NAR tail the same file.
pub(super) struct Download {
    info: Arc<NarInfo>,
    state: watch::Sender<State>,
}

#[derive(Debug, Clone)]
enum State {
    /// Nothing has arrived yet.
    Waiting,
    /// The file has the first `received` bytes. `round` changes when the download starts again from the beginning.
    Partial { round: usize, file: Arc<File>, received: u64 },
    /// Everything has arrived and is verified.
    Complete { round: usize, file: Arc<File>, size: u64 },
    /// The download failed.
    Failed(FetchError),
}

/// The part of a NAR that has arrived and was checked.
struct Partial {
    /// The narinfo of the source's file.
    info: NarInfo,
    temp_file: TempFile,
    verifier: NarVerifier,
    received: u64,
    /// True if parts of the file came from different sources.
    has_mixed_sources: bool,
}

impl Partial {
    fn begin(directory: &Directory, info: NarInfo) -> io::Result<Self> {
        let temp_file = directory.temp_file()?;
        let verifier = NarVerifier::new(&info.compression, info.nar_size)?.unpacking(temp_file.reader()?);
        Ok(Self { info, temp_file, verifier, received: 0, has_mixed_sources: false })
    }

    fn take(mut self, chunk: &Bytes) -> io::Result<Self> {
        self.verifier.update(chunk)?;
        self.received += chunk.len() as u64;
        Ok(self)
    }
}

/// The progress of a download over all sources.
#[derive(Default)]
struct Progress {
    partial: Option<Partial>,
    round: usize,
    problem: String,
}

/// The reason why a source did not complete the download.
enum Interrupted {
    /// The connection dropped. The download can be resumed.
    Disconnected(Box<Partial>, String),
    /// The source is busy.
    Busy(Box<Partial>, Duration),
    /// The received data is corrupt.
    BadData(String),
    /// This machine could not store the data.
    LocalFailure(io::Error),
}

impl Interrupted {
    /// Classifies an error from checking or storing received data.
    fn from_error(error: io::Error) -> Self {
        // Only OS errors, such as a full disk, have an errno. Any other error means bad data.
        if error.raw_os_error().is_some() { Self::LocalFailure(error) } else { Self::BadData(error.to_string()) }
    }

    fn cancelled() -> Self {
        Self::LocalFailure(io::Error::other("task was cancelled"))
    }
}

/// The result of trying one source.
enum SourceOutcome {
    /// The NAR is complete.
    Complete,
    /// The source is busy; retry after this delay.
    Busy(Duration),
    /// The source cannot serve the NAR.
    Failed,
    /// The source has bad data.
    BadData,
}

impl Download {
    /// Prepares the download of the path that `info` describes.
    pub(super) fn new(info: Arc<NarInfo>) -> Self {
        Self { info, state: watch::Sender::new(State::Waiting) }
    }

    /// Downloads the NAR from the first source that can serve all of it. Busy peers are retried for a while before failing over.
    pub(super) async fn run(&self, fetcher: &Fetcher, sources: Vec<Arc<Source>>, via: Option<String>) {
        // The semaphore is never closed.
        let _permit = fetcher.download_permits.acquire().await;
        let (mut peers, others): (Vec<_>, Vec<_>) = sources.into_iter().partition(|source| source.is_peer());
        let mut progress = Progress { problem: "not found in any source".to_owned(), ..Progress::default() };
        let deadline = Instant::now() + BUSY_RETRY_WINDOW;
        loop {
            let mut again = None;
            let mut busy = Vec::new();
            for source in peers {
                match self.try_source(fetcher, &source, via.as_deref(), &mut progress).await {
                    Ok(SourceOutcome::Complete) => return,
                    Ok(SourceOutcome::Busy(after)) => {
                        again = again.max(Some(after));
                        busy.push(source);
                    }
                    Ok(SourceOutcome::Failed | SourceOutcome::BadData) => {}
                    Err(error) => return self.fail_locally(error),
                }
            }
            match again {
                Some(after) if Instant::now() < deadline => tokio::time::sleep(after).await,
                _ => break,
            }
            peers = busy;
        }
        for source in others {
            match self.try_source(fetcher, &source, via.as_deref(), &mut progress).await {
                Ok(SourceOutcome::Complete) => return,
                Ok(SourceOutcome::Busy(_) | SourceOutcome::Failed | SourceOutcome::BadData) => {}
                Err(error) => return self.fail_locally(error),
            }
        }
        self.fail(progress.problem);
    }

    /// Downloads or resumes the NAR from one source. Returns an error only for local failures.
    async fn try_source(
        &self,
        fetcher: &Fetcher,
        source: &Source,
        via: Option<&str>,
        progress: &mut Progress,
    ) -> io::Result<SourceOutcome> {
        // Each source has its own URL for the file.
        let info = match source.narinfo(source.key_of(&self.info), via).await {
            Ok(Some(info)) if self.has_same_content(&info) && info.compression.is_supported() => info,
            Ok(_) => return Ok(SourceOutcome::Failed),
            Err(error) => {
                progress.problem = format!("{}: {error}", source.url());
                return Ok(SourceOutcome::Failed);
            }
        };
        // A partial download can only continue with the same file. If it turns out to be bad, either source may be the
        // cause.
        progress.partial =
            progress.partial.take().filter(|partial| file_identity(&partial.info) == file_identity(&info));
        if let Some(partial) = &mut progress.partial {
            partial.has_mixed_sources = true;
        }
        for _ in 0..MAX_ATTEMPTS {
            let partial = match progress.partial.take() {
                Some(partial) => partial,
                None => {
                    progress.round += 1;
                    fetcher.check_space(info.nar_size)?;
                    Partial::begin(&fetcher.directory, info.clone())?
                }
            };
            let has_mixed_sources = partial.has_mixed_sources;
            let round = progress.round;
            let downloaded = self.download_from(source, &info.url, via, partial, round).await;
            let stored = match downloaded {
                Ok(partial) => self.verify_and_store(fetcher, partial, round).await,
                Err(interrupted) => Err(interrupted),
            };
            let error = match stored {
                Ok(()) => return Ok(SourceOutcome::Complete),
                Err(Interrupted::Busy(partial, after)) => {
                    progress.partial = Some(*partial);
                    return Ok(SourceOutcome::Busy(after));
                }
                Err(Interrupted::Disconnected(partial, error)) => {
                    progress.partial = Some(*partial);
                    error
                }
                Err(Interrupted::BadData(error)) => error,
                Err(Interrupted::LocalFailure(error)) => return Err(error),
            };
            progress.problem = format!("{}: {error}", source.url());
            if progress.partial.is_none() && !has_mixed_sources {
                // All data came from this source and is bad, so it is not retried.
                fetcher.report_bad_source(source, self.info.path.as_str(), &error);
                return Ok(SourceOutcome::BadData);
            }
        }
        Ok(SourceOutcome::Failed)
    }

    /// True if a source has the same NAR. The source's
    /// signature is not checked again. So the size must match as well, because it limits the amount that is downloaded.
    fn has_same_content(&self, info: &NarInfo) -> bool {
        (info.nar_hash, info.nar_size) == (self.info.nar_hash, self.info.nar_size)
    }

    fn fail(&self, problem: String) {
        let path = self.info.path.to_string();
        tracing::warn!(path, "cannot fetch path: {problem}");
        self.state.send_replace(State::Failed(FetchError::BadData { path, problem }));
    }

    /// Fails the download with a local error, without blaming a source.
    fn fail_locally(&self, error: io::Error) {
        let path = self.info.path.to_string();
        tracing::error!(path, "cannot store path: {error}");
        self.state.send_replace(State::Failed(FetchError::Store { path, source: Arc::new(error) }));
    }

    async fn download_from(
        &self,
        source: &Source,
        url: &str,
        via: Option<&str>,
        mut partial: Partial,
        round: usize,
    ) -> Result<Partial, Interrupted> {
        let (mut response, begins) = match source.nar(url, via, partial.received).await {
            Ok(response) => response,
            Err(NarUnavailable::Busy(after)) => return Err(Interrupted::Busy(Box::new(partial), after)),
            Err(NarUnavailable::Other(error)) => {
                return Err(Interrupted::Disconnected(Box::new(partial), error.to_string()));
            }
        };
        // A source that ignores `Range` starts from the beginning, so skip the bytes already received.
        let mut again = partial.received - begins;
        let file = partial.temp_file.reader().map_err(Interrupted::LocalFailure)?;
        let file = Arc::new(file);
        loop {
            let mut chunk = match tokio::time::timeout(source.stall_timeout(via), response.chunk()).await {
                Ok(Ok(Some(chunk))) => chunk,
                Ok(Ok(None)) => break,
                Ok(Err(error)) => return Err(Interrupted::Disconnected(Box::new(partial), with_causes(&error))),
                Err(_) => return Err(Interrupted::Disconnected(Box::new(partial), "download stalled".into())),
            };
            let skipped = usize::try_from(again).unwrap_or(usize::MAX).min(chunk.len());
            again -= skipped as u64;
            drop(chunk.split_to(skipped));
            let taken = tokio::task::spawn_blocking(move || partial.take(&chunk)).await;
            partial = match taken {
                Ok(Ok(partial)) => partial,
                Ok(Err(error)) => return Err(Interrupted::from_error(error)),
                Err(_) => return Err(Interrupted::cancelled()),
            };
            let received = partial.verifier.unpacked();
            self.state.send_replace(State::Partial { round, file: Arc::clone(&file), received });
        }
        // If the size is not known, the hash shows whether the connection was closed too early.
        match partial.info.file_size {
            Some(size) if partial.received < size => Err(Interrupted::Disconnected(
                Box::new(partial),
                "connection closed before the download completed".into(),
            )),
            _ => Ok(partial),
        }
    }

    /// Verifies the complete download and stores it.
    async fn verify_and_store(&self, fetcher: &Fetcher, partial: Partial, round: usize) -> Result<(), Interrupted> {
        let directory = Arc::clone(&fetcher.directory);
        let info = Arc::clone(&self.info);
        let stored = tokio::task::spawn_blocking(move || {
            let hashes = partial.verifier.finish().map_err(Interrupted::from_error)?;
            if let Some(problem) = hashes.mismatch(&partial.info) {
                return Err(Interrupted::BadData(problem));
            }
            publish(&directory, &info, partial.temp_file).map_err(Interrupted::LocalFailure)
        });
        let (file, size) = stored.await.unwrap_or_else(|_| Err(Interrupted::cancelled()))?;
        self.state.send_replace(State::Complete { round, file, size });
        Ok(())
    }

    /// Waits until some data has arrived, and returns a reader for it.
    pub(super) async fn reader(&self) -> Result<Reader, FetchError> {
        let mut state = self.state.subscribe();
        let arrived = state.wait_for(|state| !matches!(state, State::Waiting)).await;
        match arrived.map(|state| state.clone()) {
            Ok(State::Failed(error)) => Err(error),
            Ok(_) => Ok(Reader { state }),
            Err(_) => Err(FetchError::Sources("download was cancelled".into())),
        }
    }
}

/// Moves the downloaded file to its place and publishes its path. Returns the file and its size.
fn publish(directory: &Directory, info: &NarInfo, temp_file: TempFile) -> io::Result<(Arc<File>, u64)> {
    let file = Arc::new(temp_file.reader()?);
    let name = format!("{}.nar", info.nar_hash.base32());
    directory.publish(&NarInfo { url: format!("nar/{name}"), ..info.unpacked() }, |to| temp_file.persist(to))?;
    if let Some(nar) = directory.nar(&name)? {
        directory.mark_verified(&name, nar.stamp);
    }
    Ok((file, info.nar_size))
}

/// Returns the properties that identify a NAR file.
fn file_identity(info: &NarInfo) -> (Hash, Option<Hash>, &Compression) {
    (info.nar_hash, info.file_hash, &info.compression)
}

/// Reads a NAR while it is downloaded.
pub(crate) struct Reader {
    state: watch::Receiver<State>,
}

impl Reader {
    /// Waits until the download is complete.
    pub(super) async fn done(mut self) -> Result<(), FetchError> {
        let done = self.state.wait_for(|state| matches!(state, State::Complete { .. } | State::Failed(_))).await;
        match done.map(|state| state.clone()) {
            Ok(State::Failed(error)) => Err(error),
            Ok(_) => Ok(()),
            Err(_) => Err(FetchError::Sources("download was cancelled".into())),
        }
    }

    /// Streams the byte range `from..to`. The last byte of the file is withheld until the hash is verified; on a mismatch the stream ends
    /// with an error instead.
    pub(crate) fn send(mut self, from: u64, to: u64) -> mpsc::Receiver<io::Result<Bytes>> {
        let (chunks, receiver) = mpsc::channel(BUFFERED_CHUNKS);
        tokio::spawn(async move {
            let mut at = from;
            let mut first_round = None;
            loop {
                let state = self.state.borrow_and_update().clone();
                let (round, file, ready, whole) = match state {
                    State::Waiting => (0, None, 0, false),
                    State::Partial { round, file, received } => (round, Some(file), received.saturating_sub(1), false),
                    State::Complete { round, file, size } => (round, Some(file), size, true),
                    State::Failed(error) => {
                        drop(chunks.send(Err(io::Error::other(error))).await);
                        return;
                    }
                };
                if let Some(file) = file {
                    if *first_round.get_or_insert(round) != round {
                        // The bytes sent so far may belong to another file than the new ones.
                        drop(chunks.send(Err(io::Error::other("download restarted from the beginning"))).await);
                        return;
                    }
                    while at < ready.min(to) {
                        let file = Arc::clone(&file);
                        let length = (ready.min(to) - at).min(CHUNK_SIZE);
                        let chunk = tokio::task::spawn_blocking(move || {
                            let mut chunk = vec![0; usize::try_from(length).unwrap_or_default()];
                            file.read_exact_at(&mut chunk, at)?;
                            Ok(Bytes::from(chunk))
                        });
                        let chunk = chunk.await.unwrap_or_else(|_| Err(io::Error::other("read was cancelled")));
                        let ends = chunk.is_err();
                        at += length;
                        if chunks.send(chunk).await.is_err() || ends {
                            return;
                        }
                    }
                }
                if whole || at >= to || self.state.changed().await.is_err() {
                    return;
                }
            }
        });
        receiver
    }
}
