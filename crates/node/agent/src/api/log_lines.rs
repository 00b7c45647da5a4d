use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use icefield_api::LogEntry;
use icefield_runtime::log::TimestampReader;
use icefield_runtime::time::unix_time;
use icefield_spec::Timestamp;
use regex::bytes::{Regex, RegexBuilder};

use super::logs::{Chunk, LogReader};

/// A filter for log lines.
#[derive(Debug, Clone, Default)]
pub(super) struct LineFilter {
    /// The lower time bound. Lines without a timestamp use their file's mtime.
    pub(super) since: Option<Timestamp>,
    /// The exclusive upper time bound. Lines without a timestamp always match.
    pub(super) until: Option<Timestamp>,
    pub(super) grep: Option<Regex>,
}

/// A line reader over a sequence of logs.
#[derive(Debug)]
pub(super) struct LogLines {
    reader: LogReader,
    /// The logs that remain to be read.
    remaining_logs: VecDeque<PathBuf>,
    filter: LineFilter,
    times: TimestampReader,
    /// The inode and end offset of the last chunk.
    inode: u64,
    end: u64,
    /// A buffered partial line.
    partial_line: Option<PartialLine>,
    /// The time at which the reader last reached EOF.
    caught_up: Option<Timestamp>,
    /// True if each log is read only as far as it was written when the reader got to it.
    stops_at_current_end: bool,
}

/// A batch of matching lines.
#[derive(Debug, Default)]
pub(super) struct LineBatch {
    /// The formatted lines. May be empty before EOF.
    pub(super) text: Vec<u8>,
    /// True at EOF.
    pub(super) is_end: bool,
}

#[derive(Debug)]
struct PartialLine {
    begin: LineStart,
    bytes: Vec<u8>,
}

/// The location and timestamp of a line.
#[derive(Debug, Clone, Copy)]
struct LineStart {
    at: Option<Timestamp>,
    /// The number of logs that come after the one with this line.
    remaining_logs: usize,
    inode: u64,
    position: u64,
    /// The file's mtime.
    changed: Timestamp,
}

/// A `grep` pattern that cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub(super) enum PatternError {
    #[error("regular expression too long: the limit is {max} bytes")]
    TooLong { max: usize },
    #[error("invalid regular expression {pattern:?}: {reason}")]
    Invalid { pattern: String, reason: String },
}

impl LineFilter {
    /// The maximum sizes of a regular expression, as text and compiled, in bytes. The time of a search depends on the latter.
    const MAX_PATTERN_BYTES: usize = 1000;
    const MAX_COMPILED_BYTES: usize = 1 << 20;

    /// Compiles a regular expression.
    ///
    /// # Errors
    /// It is not valid or too large.
    pub(super) fn compile(pattern: &str) -> Result<Regex, PatternError> {
        if pattern.len() > Self::MAX_PATTERN_BYTES {
            return Err(PatternError::TooLong { max: Self::MAX_PATTERN_BYTES });
        }
        let regex = RegexBuilder::new(pattern)
            .size_limit(Self::MAX_COMPILED_BYTES)
            .dfa_size_limit(Self::MAX_COMPILED_BYTES)
            .build();
        regex.map_err(|error| {
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
            PatternError::Invalid { pattern: pattern.to_owned(), reason: reason.to_owned() }
        })
    }

    /// True if the filter matches every line.
    pub(super) const fn matches_all(&self) -> bool {
        self.since.is_none() && self.until.is_none() && self.grep.is_none()
    }

    fn is_match(&self, begin: &LineStart, line: &[u8]) -> bool {
        self.since.is_none_or(|since| begin.at.unwrap_or(begin.changed) >= since)
            && self.until.is_none_or(|until| begin.at.is_none_or(|at| at < until))
            && self.grep.as_ref().is_none_or(|grep| grep.is_match(line))
    }
}

impl LogLines {
    /// The number of chunks that one step reads at most.
    const MAX_CHUNKS_PER_STEP: usize = 16;
    /// The maximum size of a batch of matching lines, in bytes.
    const MAX_BYTES_PER_STEP: usize = 64 << 10;
    /// The maximum `tail` of a filtered log, in lines.
    const MAX_TAIL_LINES: usize = 1 << 16;

    /// Reads the logs at `paths`, beginning with the oldest lines.
    pub(super) fn open(paths: impl IntoIterator<Item = PathBuf>, filter: LineFilter) -> io::Result<Self> {
        let mut remaining_logs: VecDeque<PathBuf> = paths.into_iter().collect();
        let first = remaining_logs.pop_front().unwrap_or_default();
        Ok(Self::begin(LogReader::open(first, None)?, remaining_logs, filter))
    }

    /// Starts reading at the last `lines` lines that match `filter`.
    pub(super) fn open_tail(paths: Vec<PathBuf>, filter: LineFilter, lines: u64) -> io::Result<Self> {
        if let [path] = paths.as_slice()
            && filter.matches_all()
        {
            return Ok(Self::begin(LogReader::open(path.clone(), Some(lines))?, VecDeque::new(), filter));
        }
        let lines = usize::try_from(lines).unwrap_or(Self::MAX_TAIL_LINES).min(Self::MAX_TAIL_LINES);
        let begun = unix_time();
        let mut last: VecDeque<LineStart> = VecDeque::new();
        let mut scan = Self::open(paths.clone(), filter.clone())?;
        let mut note = |begin: &LineStart, _: &[u8]| {
            last.push_back(*begin);
            if last.len() > lines {
                last.pop_front();
            }
        };
        // A program may write faster than its log can be searched.
        while scan.step(&mut note)? && scan.times.latest().is_none_or(|at| at <= begun) {}
        if let Some(PartialLine { begin, bytes }) = &scan.partial_line
            && filter.is_match(begin, bytes)
        {
            note(begin, bytes);
        }
        let Some(first) = last.front() else { return Ok(scan) };
        let mut paths = paths.into_iter().rev().take(first.remaining_logs + 1).rev();
        let path = paths.next().unwrap_or_default();
        Ok(Self::begin(LogReader::open_at(path, first.inode, first.position)?, paths.collect(), filter))
    }

    fn begin(reader: LogReader, remaining_logs: VecDeque<PathBuf>, filter: LineFilter) -> Self {
        let times = TimestampReader::default();
        Self {
            reader,
            remaining_logs,
            filter,
            times,
            inode: 0,
            end: 0,
            partial_line: None,
            caught_up: None,
            stops_at_current_end: false,
        }
    }

    /// Skips output that is written from now on; see [`LogReader::stop_at_current_end`].
    pub(super) fn stop_at_current_end(&mut self) -> io::Result<()> {
        self.stops_at_current_end = true;
        self.reader.stop_at_current_end()
    }

    /// Returns the next lines, prefixed with timestamps if `timed` is true.
    pub(super) fn next(&mut self, timed: bool) -> io::Result<LineBatch> {
        let mut batch = LineBatch::default();
        for _ in 0..Self::MAX_CHUNKS_PER_STEP {
            if !self.step(|begin, line| write(&mut batch.text, begin, line, timed))? {
                batch.is_end = true;
                break;
            }
            if batch.text.len() >= Self::MAX_BYTES_PER_STEP {
                break;
            }
        }
        Ok(batch)
    }

    /// Flushes the last line if it has no trailing newline.
    pub(super) fn finish(&mut self, timed: bool) -> Vec<u8> {
        let mut text = Vec::new();
        self.end_line(|begin, line| write(&mut text, begin, line, timed));
        text
    }

    fn end_line(&mut self, mut found: impl FnMut(&LineStart, &[u8])) {
        if let Some(PartialLine { begin, bytes }) = self.partial_line.take()
            && self.filter.is_match(&begin, &bytes)
        {
            found(&begin, &bytes);
        }
    }

    /// Reads one chunk, and calls `found` for each matching line. Returns false if there is no more output yet.
    fn step(&mut self, mut found: impl FnMut(&LineStart, &[u8])) -> io::Result<bool> {
        let chunk = self.reader.next()?;
        if chunk.bytes.is_empty() {
            let Some(next) = self.remaining_logs.pop_front() else {
                self.caught_up = Some(unix_time());
                return Ok(false);
            };
            self.end_line(found);
            self.reader = LogReader::open(next, None)?;
            if self.stops_at_current_end {
                self.reader.stop_at_current_end()?;
            }
            return Ok(true);
        }
        self.find_times(&chunk);
        let mut position = chunk.start;
        for part in chunk.bytes.split_inclusive(|byte| *byte == b'\n') {
            let begin = LineStart {
                // Output that came after everything had been read is newer than that, also if its log has no exact times.
                at: self.times.at(position).max(self.caught_up),
                remaining_logs: self.remaining_logs.len(),
                inode: chunk.inode,
                position,
                changed: chunk.changed,
            };
            position += part.len() as u64;
            match (part.strip_suffix(b"\n"), &mut self.partial_line) {
                (Some(line), None) => {
                    if self.filter.is_match(&begin, line) {
                        found(&begin, line);
                    }
                }
                (None, None) => self.partial_line = Some(PartialLine { begin, bytes: part.to_vec() }),
                (end, Some(partial_line)) => {
                    partial_line.bytes.extend_from_slice(end.unwrap_or(part));
                    if end.is_some() || partial_line.bytes.len() >= LogEntry::MAX_BYTES {
                        self.end_line(&mut found);
                    }
                }
            }
        }
        Ok(true)
    }

    /// Loads the timestamps for a chunk.
    fn find_times(&mut self, chunk: &Chunk) {
        // A truncated log starts over.
        if chunk.inode != self.inode || chunk.start < self.end {
            self.times = TimestampReader::find(self.reader.path(), chunk.inode);
        }
        self.inode = chunk.inode;
        self.end = chunk.start + chunk.bytes.len() as u64;
        self.times.read(chunk.start, self.end);
    }
}

fn write(text: &mut Vec<u8>, begin: &LineStart, line: &[u8], timed: bool) {
    if timed {
        LogEntry::Line { at: begin.at, text: line }.write(text);
    } else {
        text.extend_from_slice(line);
        text.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use icefield_runtime::log::{LogLimits, RotatingLog};

    const fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(1_798_113_600_000 + millis)
    }

    /// Writes a log whose lines `0`, `1`, `2` … are one second apart.
    fn written(directory: &Path, numbers: std::ops::Range<u64>) -> PathBuf {
        let path = directory.join("log");
        let chunks = numbers.map(|number| (at(number * 1000), format!("{number}\n")));
        let mut log = RotatingLog::new(path.clone(), LogLimits { file_bytes: 20, files: 4 });
        chunks.for_each(|(at, text)| log.write_at(at, text.as_bytes()));
        drop(log);
        path
    }

    fn all(lines: &mut LogLines, timed: bool) -> String {
        let mut text = Vec::new();
        loop {
            let batch = lines.next(timed).unwrap();
            text.extend(batch.text);
            if batch.is_end {
                text.extend(lines.finish(timed));
                return String::from_utf8(text).unwrap();
            }
        }
    }

    fn filter(since: Option<u64>, until: Option<u64>, grep: Option<&str>) -> LineFilter {
        let grep = grep.map(|grep| LineFilter::compile(grep).unwrap());
        LineFilter { since: since.map(at), until: until.map(at), grep }
    }

    #[test]
    fn each_line_keeps_its_time_across_rotations() {
        let directory = tempfile::tempdir().unwrap();
        let path = written(directory.path(), 0..20);
        assert!(path.with_extension("2").exists());
        let text = all(&mut LogLines::open([path], LineFilter::default()).unwrap(), true);
        let expected: String = (0..20).map(|number| format!("{} {number}\n", at(number * 1000).millis())).collect();
        assert_eq!(text, expected);
    }

    #[test]
    fn lines_are_filtered_by_time_and_pattern() {
        let directory = tempfile::tempdir().unwrap();
        let path = written(directory.path(), 0..20);
        let of = |filter, tail: Option<u64>| {
            let lines = match tail {
                Some(tail) => LogLines::open_tail(vec![path.clone()], filter, tail),
                None => LogLines::open([path.clone()], filter),
            };
            all(&mut lines.unwrap(), false)
        };
        assert_eq!(of(filter(Some(17_000), None, None), None), "17\n18\n19\n");
        assert_eq!(of(filter(Some(3_001), Some(6_000), None), None), "4\n5\n");
        assert_eq!(of(filter(None, None, Some("^1?[27]$")), None), "2\n7\n12\n17\n");
        assert_eq!(of(filter(None, None, Some("^1?[27]$")), Some(2)), "12\n17\n");
        assert_eq!(of(filter(None, None, Some("2")), Some(100)), "2\n12\n");
        assert_eq!(of(filter(None, None, Some("nothing")), Some(2)), "");
        assert_eq!(of(filter(None, None, Some(".")), Some(0)), "");
        assert_eq!(of(LineFilter::default(), Some(2)), "18\n19\n");
    }

    #[test]
    fn several_logs_are_read_like_one() {
        let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let mut paths: Vec<PathBuf> = directories
            .iter()
            .zip([0..7, 7..8, 8..20])
            .map(|(directory, numbers)| written(directory.path(), numbers))
            .collect();
        paths.insert(1, directories[1].path().join("missing"));
        let expected: String = (0..20).map(|number| format!("{number}\n")).collect();
        assert_eq!(all(&mut LogLines::open(paths.clone(), LineFilter::default()).unwrap(), false), expected);
        for tail in [1, 12, 13, 14, 20] {
            let mut lines = LogLines::open_tail(paths.clone(), filter(Some(0), None, None), tail).unwrap();
            let expected: String = (20 - tail..20).map(|number| format!("{number}\n")).collect();
            assert_eq!(all(&mut lines, false), expected, "{tail}");
        }
    }

    #[test]
    fn a_log_without_timestamps_is_shown_and_later_lines_get_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        fs::write(&path, "old\nunfin").unwrap();
        let mut lines = LogLines::open([path.clone()], filter(Some(0), None, None)).unwrap();
        assert_eq!(lines.next(true).unwrap().text, b"- old\n");
        assert!(lines.next(true).unwrap().is_end);
        fs::write(&path, "old\nunfinished\nnew\n").unwrap();
        let text = String::from_utf8(lines.next(true).unwrap().text).unwrap();
        let (first, second) = text.split_once('\n').unwrap();
        assert_eq!(first, "- unfinished");
        let (time, line) = second.split_once(' ').unwrap();
        assert!(unix_time() - Timestamp::from_millis(time.parse().unwrap()) < icefield_spec::Millis::new(60_000));
        assert_eq!(line, "new\n");
        let future = LineFilter { since: Some(unix_time() + icefield_spec::Millis::new(60_000)), ..Default::default() };
        assert_eq!(all(&mut LogLines::open([path], future).unwrap(), false), "", "the file has not changed since then");
    }

    #[test]
    fn overlong_lines_are_split() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        fs::write(&path, vec![b'x'; LogEntry::MAX_BYTES * 5 / 2]).unwrap();
        let text = all(&mut LogLines::open([path], LineFilter::default()).unwrap(), false);
        assert_eq!(text.lines().map(str::len).collect::<Vec<_>>(), [1 << 20, 1 << 20, 1 << 19]);
    }

    #[test]
    fn a_bad_pattern_is_rejected() {
        assert!(LineFilter::compile("(").unwrap_err().to_string().ends_with("unclosed group"));
        assert!(LineFilter::compile("(a{1000}){1000}").unwrap_err().to_string().contains("invalid regular expression"));
        assert!(LineFilter::compile(&"x".repeat(2000)).is_err());
    }
}
