use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytemuck::{Pod, cast_slice, cast_slice_mut};
use futures_util::future::try_join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};

use super::arrivals::Stream;

/// The read and write halves of a connection, usable concurrently.
type Link = (Mutex<ReadHalf<Stream>>, Mutex<WriteHalf<Stream>>);

/// The connections of one replica to all others. Its methods block, and must not be called on the thread of the runtime.
///
/// Replicas take the same steps, so each knows the length of every message. Messages have no frames.
#[derive(Debug)]
pub(crate) struct Links {
    rank: usize,
    /// A hash of the name of this replica's node.
    node: u64,
    /// The connections by rank, without an entry for this replica.
    others: Vec<Link>,
    /// The runtime handle and the abort channel; `None` for a single replica.
    driver: Option<(Handle, watch::Sender<Option<String>>)>,
    watcher: Option<tokio::task::AbortHandle>,
    sent: AtomicU64,
    nanoseconds: AtomicU64,
}

impl Links {
    /// Creates the links of a run with one replica.
    pub(crate) fn single_replica() -> Self {
        let (sent, nanoseconds) = Default::default();
        Self { rank: 0, node: 0, others: Vec::new(), driver: None, watcher: None, sent, nanoseconds }
    }

    /// Creates links on the current runtime. All transfers fail once `failure` has ended.
    pub(super) fn new(
        rank: usize,
        node: &str,
        streams: Vec<Stream>,
        failure: impl Future<Output = io::Error> + Send + 'static,
    ) -> Self {
        let broken = watch::Sender::new(None);
        let sender = broken.clone();
        let watcher = tokio::spawn(async move { sender.send_replace(Some(failure.await.to_string())) });
        let halves = streams.into_iter().map(tokio::io::split).map(|(read, write)| (read.into(), write.into()));
        let (sent, nanoseconds) = Default::default();
        Self {
            rank,
            node: bytemuck::pod_read_unaligned(&blake3::hash(node.as_bytes()).as_bytes()[..8]),
            others: halves.collect(),
            driver: Some((Handle::current(), broken)),
            watcher: Some(watcher.abort_handle()),
            sent,
            nanoseconds,
        }
    }

    pub(crate) const fn rank(&self) -> usize {
        self.rank
    }

    pub(crate) const fn size(&self) -> usize {
        self.others.len() + 1
    }

    /// Returns the hash that identifies this replica's node.
    pub(crate) const fn node(&self) -> u64 {
        self.node
    }

    /// Returns the bytes that were sent so far, and the time of all transfers.
    pub(crate) fn cost(&self) -> (u64, Duration) {
        (self.sent.load(Ordering::Relaxed), Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed)))
    }

    /// Sends and receives messages at the same time, so that no two replicas wait for each other. Each is paired with the rank of
    /// the other replica. After a failure, all further transfers fail, also those that other threads are waiting for.
    pub(crate) fn transfer(&self, sends: &[(usize, &[u8])], receives: Vec<(usize, &mut [u8])>) -> io::Result<()> {
        let Some((runtime, broken)) = &self.driver else { return Ok(()) };
        let link = |peer: usize| &self.others[peer - usize::from(peer > self.rank)];
        let lost = |peer: usize, error| io::Error::other(format!("lost connection to replica {peer}: {error}"));
        let writes = sends.iter().map(|(peer, bytes)| async move {
            let mut writer = link(*peer).1.lock().await;
            async { writer.write_all(bytes).await.and(writer.flush().await) }.await.map_err(|error| lost(*peer, error))
        });
        let reads = receives.into_iter().map(|(peer, bytes)| async move {
            link(peer).0.lock().await.read_exact(bytes).await.map_err(|error| lost(peer, error))
        });
        let mut reasons = broken.subscribe();
        let start = Instant::now();
        let result = runtime.block_on(async {
            tokio::select! {
                biased;
                Ok(reason) = reasons.wait_for(Option::is_some) => Err(io::Error::other(reason.clone().unwrap_or_default())),
                done = async { tokio::try_join!(try_join_all(writes), try_join_all(reads)) } => done.map(drop),
            }
        });
        self.nanoseconds.fetch_add(start.elapsed().as_nanos() as u64, Ordering::Relaxed);
        self.sent.fetch_add(sends.iter().map(|(_, bytes)| bytes.len() as u64).sum(), Ordering::Relaxed);
        result.inspect_err(|error| drop(broken.send_replace(Some(error.to_string()))))
    }

    /// Returns the blocks of all replicas in the order of their ranks. `counts` has the length of each.
    pub(crate) fn gather_counted<T: Pod>(&self, own: &[T], counts: &[usize]) -> io::Result<Vec<T>> {
        let mut all = vec![T::zeroed(); counts.iter().sum()];
        let mut sends = Vec::new();
        let mut receives = Vec::new();
        let mut rest = &mut all[..];
        for (rank, count) in counts.iter().enumerate() {
            let block;
            (block, rest) = rest.split_at_mut(*count);
            if rank == self.rank {
                block.copy_from_slice(own);
            } else {
                sends.push((rank, cast_slice(own)));
                receives.push((rank, cast_slice_mut(block)));
            }
        }
        self.transfer(&sends, receives)?;
        Ok(all)
    }

    /// Does the same as [`Self::gather_counted`] for blocks of equal length.
    pub(crate) fn gather<T: Pod>(&self, own: &[T]) -> io::Result<Vec<T>> {
        self.gather_counted(own, &vec![own.len(); self.size()])
    }

    /// Returns the block of each replica. The blocks may have any lengths up to `max`.
    pub(crate) fn gather_each<T: Pod>(&self, own: &[T], max: usize) -> io::Result<Vec<Vec<T>>> {
        let counts: Vec<usize> = self.gather(&[own.len() as u64])?.into_iter().map(|count| count as usize).collect();
        if counts.iter().any(|count| *count > max) {
            return Err(io::Error::other("a replica is out of sync"));
        }
        let mut all = self.gather_counted(own, &counts)?.into_iter();
        Ok(counts.iter().map(|count| all.by_ref().take(*count).collect()).collect())
    }

    /// True if `condition` holds on all replicas.
    pub(crate) fn all(&self, condition: bool) -> io::Result<bool> {
        Ok(self.gather(&[u8::from(condition)])?.iter().all(|vote| *vote == 1))
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.watcher.iter().for_each(tokio::task::AbortHandle::abort);
    }
}
