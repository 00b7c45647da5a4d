use std::future::Future;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::task::JoinSet;

use crate::Failure;

/// A client that can write.
pub(super) trait Writer: Send + 'static {
    /// Writes once, and returns when the write is committed.
    fn write(&mut self) -> impl Future<Output = Result<(), String>> + Send;
}

/// A number of clients that each write one value after the other for some time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) clients: usize,
    pub(super) length: Duration,
}

/// The time that each write took, and the length of the whole run.
pub(super) struct WriteRun {
    times: Vec<Duration>,
    length: Duration,
}

impl WriteRun {
    /// Returns the number of writes per second.
    pub(super) fn rate(&self) -> f64 {
        self.times.len() as f64 / self.length.as_secs_f64()
    }
}

impl Load {
    pub(super) async fn run<W: Writer, F>(self, open: impl Fn(usize) -> F) -> Result<WriteRun, Failure>
    where
        F: Future<Output = Result<W, String>>,
    {
        let mut writers = Vec::new();
        for client in 0..self.clients {
            writers.push(open(client).await?);
        }
        let began = Instant::now();
        let mut clients = JoinSet::new();
        for mut writer in writers {
            clients.spawn(async move {
                let mut times = Vec::new();
                while began.elapsed() < self.length {
                    let sent = Instant::now();
                    writer.write().await?;
                    times.push(sent.elapsed());
                }
                Ok::<_, String>(times)
            });
        }
        let mut times = Vec::new();
        while let Some(ended) = clients.join_next().await {
            times.extend(ended??);
        }
        Ok(WriteRun { times, length: began.elapsed() })
    }
}

/// The results of one system over all rounds.
#[derive(Debug, Serialize)]
pub(super) struct WriteResults {
    /// The writes per second of each round.
    writes_per_second: Vec<f64>,
    /// The median time of a write over all rounds, in milliseconds. `p99_ms` is the 99th percentile.
    p50_ms: f64,
    p99_ms: f64,
}

impl WriteResults {
    pub(super) fn of(runs: Vec<WriteRun>) -> Self {
        let writes_per_second = runs.iter().map(|run| run.rate().round()).collect();
        let mut times: Vec<Duration> = runs.into_iter().flat_map(|run| run.times).collect();
        times.sort();
        let percentile = |share: f64| {
            let rank = (share * times.len() as f64).ceil() as usize;
            times.get(rank.max(1) - 1).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
        };
        Self { writes_per_second, p50_ms: percentile(0.5), p99_ms: percentile(0.99) }
    }
}
