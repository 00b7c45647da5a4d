//! Merges several logs in chronological order.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered};
use futures_util::{FutureExt as _, StreamExt as _};
use icefield_client::LogLine;
use icefield_spec::Timestamp;
use tokio::time::{Instant, sleep_until};

/// The time that a new line waits for earlier ones from idle replicas, to absorb clock skew and network latency.
const REORDER_WINDOW: Duration = Duration::from_millis(200);

/// The time after which a followed log that sends nothing counts as idle. A stalled agent must not block the others.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The size limit of the tail buffer, in bytes.
const TAIL_BYTES: usize = 64 << 20;

/// Lines of one log that have arrived together.
#[derive(Debug, Default)]
pub(crate) struct SourceLines {
    pub(crate) lines: VecDeque<SourceLine>,
    /// True if the log has no more lines for now.
    pub(crate) paused: bool,
}

/// A log line and the index of its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceLine {
    pub(crate) source: usize,
    pub(crate) line: LogLine,
}

/// The next step of a merge.
#[derive(Debug)]
pub(crate) enum Merged<E> {
    Line(SourceLine),
    /// A log failed with this error. The others continue.
    Ended(E),
}

/// Merges logs. Buffers at most one chunk of each, plus the tail if only that is requested.
pub(crate) struct LogMerge<E> {
    follow: bool,
    sources: Vec<LogSource<E>>,
    reads: FuturesUnordered<BoxFuture<'static, Read<E>>>,
    tail: Option<Tail>,
    /// The buffered tail lines that are ready to print.
    ready: VecDeque<SourceLine>,
}

/// The lines of one log, as they arrive.
pub(crate) type Lines<E> = BoxStream<'static, Result<SourceLines, E>>;

/// A completed read: the source index, the remaining stream, and the result (`None` at EOF).
type Read<E> = (usize, Lines<E>, Option<Result<SourceLines, E>>);

struct LogSource<E> {
    lines: VecDeque<SourceLine>,
    /// The remaining stream, parked until the buffered lines are consumed.
    rest: Option<Lines<E>>,
    state: SourceState,
    /// The time when it entered the state or its lines arrived.
    since: Instant,
    /// The last line's timestamp, also used for lines without one.
    last: Timestamp,
    /// The number of lines consumed.
    taken: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SourceState {
    /// More lines are on their way.
    Sending,
    /// There are no more lines for now.
    Paused,
    Ended,
}

/// The last lines of all logs.
struct Tail {
    limit: usize,
    lines: VecDeque<SourceLine>,
    bytes: usize,
}

/// The decision about the next line.
enum Choice {
    /// The first line of this source is the next one.
    Take(usize),
    /// Wait for earlier lines until this deadline, or indefinitely if `None`.
    Wait(Option<Instant>),
    End,
}

impl<E: Send + 'static> LogMerge<E> {
    /// Merges these logs, or only their last `tail` lines and then new ones. `follow` is true if the logs have no end.
    pub(crate) fn new(sources: impl IntoIterator<Item = Lines<E>>, follow: bool, tail: Option<usize>) -> Self {
        let tail = tail.map(|limit| Tail { limit, lines: VecDeque::new(), bytes: 0 });
        let mut merge =
            Self { follow, sources: Vec::new(), reads: FuturesUnordered::new(), tail, ready: VecDeque::new() };
        sources.into_iter().for_each(|source| merge.add(source));
        merge
    }

    /// Adds a log stream to the merge.
    pub(crate) fn add(&mut self, lines: Lines<E>) {
        self.reads.push(read(self.sources.len(), lines));
        self.sources.push(LogSource {
            lines: VecDeque::new(),
            rest: None,
            state: SourceState::Sending,
            since: Instant::now(),
            last: Timestamp::EPOCH,
            taken: 0,
        });
    }

    /// Returns the next line; `None` when all logs have ended. If this is cancelled, no line is lost.
    pub(crate) async fn next(&mut self) -> Option<Merged<E>> {
        loop {
            if let Some(line) = self.ready.pop_front() {
                return Some(Merged::Line(line));
            }
            let choice = self.choose(Instant::now());
            let has_ended = matches!(choice, Choice::End);
            if let Some(tail) =
                self.tail.take_if(|tail| has_ended || self.follow && is_past_tail(&self.sources, tail.limit))
            {
                self.ready = tail.lines;
                continue;
            }
            let until = match choice {
                Choice::End => return None,
                Choice::Take(source) => match (self.take(source), &mut self.tail) {
                    (Some(line), None) => return Some(Merged::Line(line)),
                    (Some(line), Some(tail)) => {
                        tail.add(line);
                        continue;
                    }
                    (None, _) => continue,
                },
                Choice::Wait(until) => until,
            };
            let read = tokio::select! {
                Some(read) = self.reads.next() => read,
                () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => continue,
            };
            if let Some(error) = self.receive(read) {
                return Some(Merged::Ended(error));
            }
        }
    }

    /// Handles a finished read. Returns its error.
    fn receive(&mut self, (number, rest, result): Read<E>) -> Option<E> {
        let source = &mut self.sources[number];
        source.since = Instant::now();
        match result {
            Some(Ok(SourceLines { lines, paused })) => {
                source.state = if paused { SourceState::Paused } else { SourceState::Sending };
                if lines.is_empty() {
                    self.reads.push(read(number, rest));
                } else {
                    source.lines = lines;
                    source.rest = Some(rest);
                }
                None
            }
            Some(Err(error)) => {
                source.state = SourceState::Ended;
                Some(error)
            }
            None => {
                source.state = SourceState::Ended;
                None
            }
        }
    }

    /// Takes the first line of a source. After the last one, more are read.
    fn take(&mut self, number: usize) -> Option<SourceLine> {
        let source = &mut self.sources[number];
        let line = source.lines.pop_front()?;
        source.last = line.line.at.unwrap_or(source.last);
        source.taken += 1;
        if source.lines.is_empty()
            && let Some(rest) = source.rest.take()
        {
            source.since = Instant::now();
            self.reads.push(read(number, rest));
        }
        Some(line)
    }

    fn choose(&self, now: Instant) -> Choice {
        let first = self.sources.iter().enumerate().filter_map(|(number, source)| {
            let line = source.lines.front()?;
            Some((line.line.at.unwrap_or(source.last), number))
        });
        let first = first.min();
        // The time until which an earlier line is expected.
        let mut until = None;
        let mut has_ended = true;
        for source in self.sources.iter().filter(|source| source.lines.is_empty()) {
            let expected = match source.state {
                SourceState::Ended => continue,
                SourceState::Sending if !self.follow => return Choice::Wait(None),
                SourceState::Sending => source.since + STALL_TIMEOUT,
                SourceState::Paused => now,
            };
            has_ended = false;
            let window = first.map_or(now, |(_, number)| self.sources[number].since + REORDER_WINDOW);
            until = until.max(Some(expected.max(window)));
        }
        match (first, until) {
            (Some((_, number)), until) if until.is_none_or(|until| until <= now) => Choice::Take(number),
            (None, _) if has_ended => Choice::End,
            // Without a line, only the end of a tail depends on the time.
            (None, until) => Choice::Wait(until.filter(|until| *until > now && self.tail.is_some())),
            (Some(_), until) => Choice::Wait(until),
        }
    }
}

/// Returns true if all lines that come now are newer than the last `tail` lines of each log.
fn is_past_tail<E>(sources: &[LogSource<E>], tail: usize) -> bool {
    sources.iter().all(|source| {
        let is_silent = source.state != SourceState::Sending || source.since.elapsed() >= STALL_TIMEOUT;
        source.taken >= tail || source.lines.is_empty() && is_silent
    })
}

fn read<E: Send + 'static>(number: usize, mut lines: Lines<E>) -> BoxFuture<'static, Read<E>> {
    async move {
        let next = lines.next().await;
        (number, lines, next)
    }
    .boxed()
}

impl Tail {
    fn add(&mut self, line: SourceLine) {
        self.bytes += line.line.text.len();
        self.lines.push_back(line);
        while self.lines.len() > self.limit || self.bytes > TAIL_BYTES {
            let Some(first) = self.lines.pop_front() else { return };
            self.bytes -= first.line.text.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::{iter, unfold};
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

    use super::*;

    fn lines(source: usize, times: &[u64], paused: bool) -> SourceLines {
        let line = |at: &u64| {
            let at = Some(Timestamp::from_millis(*at)).filter(|at| *at != Timestamp::EPOCH);
            SourceLine { source, line: LogLine { at, text: vec![b'x'; 10] } }
        };
        SourceLines { lines: times.iter().map(line).collect(), paused }
    }

    fn finished(source: usize, pieces: &[&[u64]]) -> Lines<String> {
        iter(pieces.iter().map(|times| Ok(lines(source, times, false))).collect::<Vec<_>>()).boxed()
    }

    /// Returns a log that somebody writes during the test.
    fn live() -> (UnboundedSender<Result<SourceLines, String>>, Lines<String>) {
        let (sender, receiver) = unbounded_channel();
        let next = async |mut receiver: UnboundedReceiver<_>| Some((receiver.recv().await?, receiver));
        (sender, unfold(receiver, next).boxed())
    }

    async fn next(merge: &mut LogMerge<String>) -> Option<(usize, u64)> {
        match merge.next().await {
            Some(Merged::Line(line)) => Some((line.source, line.line.at.map_or(0, Timestamp::millis))),
            Some(Merged::Ended(error)) => panic!("{error}"),
            None => None,
        }
    }

    async fn all(mut merge: LogMerge<String>) -> Vec<(usize, u64)> {
        let mut all = Vec::new();
        while let Some(line) = next(&mut merge).await {
            all.push(line);
        }
        all
    }

    #[tokio::test]
    async fn finished_logs_are_merged_by_time() {
        let sources = || [finished(0, &[&[1, 4], &[], &[9]]), finished(1, &[&[0, 2], &[3, 0, 5]]), finished(2, &[])];
        let merged = [(1, 0), (0, 1), (1, 2), (1, 3), (1, 0), (0, 4), (1, 5), (0, 9)];
        assert_eq!(all(LogMerge::new(sources(), false, None)).await, merged);
        assert_eq!(all(LogMerge::new(sources(), false, Some(3))).await, merged[5..]);
        assert_eq!(all(LogMerge::new(sources(), false, Some(0))).await, []);
    }

    #[tokio::test]
    async fn idle_log_does_not_block_the_others() {
        let (one, first) = live();
        let (two, second) = live();
        let (_silent, third) = live();
        let mut merge = LogMerge::new([first, second, third], true, None);
        one.send(Ok(lines(0, &[5], true))).unwrap();
        two.send(Ok(lines(1, &[3], true))).unwrap();
        assert_eq!(next(&mut merge).await, Some((1, 3)));
        assert_eq!(next(&mut merge).await, Some((0, 5)));
        // Lines that arrive soon after each other are put in order.
        one.send(Ok(lines(0, &[20], true))).unwrap();
        two.send(Ok(lines(1, &[19], true))).unwrap();
        assert_eq!(next(&mut merge).await, Some((1, 19)));
        assert_eq!(next(&mut merge).await, Some((0, 20)));
    }

    #[tokio::test]
    async fn the_last_lines_come_first_and_then_new_ones() {
        let (one, first) = live();
        let (two, second) = live();
        let mut merge = LogMerge::new([first, second], true, Some(2));
        one.send(Ok(lines(0, &[1, 5], true))).unwrap();
        two.send(Ok(lines(1, &[2, 3], true))).unwrap();
        assert_eq!(next(&mut merge).await, Some((1, 3)));
        assert_eq!(next(&mut merge).await, Some((0, 5)));
        one.send(Ok(lines(0, &[6, 7, 8], true))).unwrap();
        for at in [6, 7, 8] {
            assert_eq!(next(&mut merge).await, Some((0, at)));
        }
        drop((one, two));
        assert_eq!(next(&mut merge).await, None);
    }

    #[tokio::test]
    async fn a_log_that_breaks_off_does_not_end_the_others() {
        let broken = iter([Ok(lines(0, &[1], false)), Err("gone".to_owned())]).boxed();
        let mut merge = LogMerge::new([broken, finished(1, &[&[2]])], false, None);
        assert_eq!(next(&mut merge).await, Some((0, 1)));
        assert!(matches!(merge.next().await, Some(Merged::Ended(error)) if error == "gone"));
        assert_eq!(next(&mut merge).await, Some((1, 2)));
        assert_eq!(next(&mut merge).await, None);
    }
}
