use icefield_spec::Timestamp;

/// The content type of a log with timestamped lines; see [`LogEntry`].
pub const TIMESTAMPED_LOG: &str = "text/plain; charset=utf-8; lines=timed";

/// A timestamped log line: `1798113600123 GET / 200`. The timestamp is in Unix milliseconds, or `-` if unknown. An empty line means that
/// the stream has caught up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogEntry<'a> {
    /// A line that a replica wrote.
    Line {
        /// The time the process began writing the line.
        at: Option<Timestamp>,
        /// The line without its newline.
        text: &'a [u8],
    },
    /// All output up to now was sent.
    Pause,
}

impl<'a> LogEntry<'a> {
    /// The maximum length of a line in bytes. Longer ones are sent as several lines.
    pub const MAX_BYTES: usize = 1 << 20;

    /// Appends the entry to `log`.
    pub fn write(&self, log: &mut Vec<u8>) {
        if let Self::Line { at, text } = self {
            match at {
                Some(at) => log.extend_from_slice(at.millis().to_string().as_bytes()),
                None => log.push(b'-'),
            }
            log.push(b' ');
            log.extend_from_slice(text);
        }
        log.push(b'\n');
    }

    /// Parses an entry without its newline. A line without a timestamp is kept verbatim.
    pub fn parse(entry: &'a [u8]) -> Self {
        if entry.is_empty() {
            return Self::Pause;
        }
        let whole = Self::Line { at: None, text: entry };
        let Some(space) = entry.iter().take(21).position(|byte| *byte == b' ') else { return whole };
        let text = &entry[space + 1..];
        match std::str::from_utf8(&entry[..space]) {
            Ok("-") => Self::Line { at: None, text },
            Ok(number) => match number.parse() {
                Ok(millis) => Self::Line { at: Some(Timestamp::from_millis(millis)), text },
                Err(_) => whole,
            },
            Err(_) => whole,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_as_they_were_written() {
        let at = Some(Timestamp::from_millis(1_798_113_600_123));
        let entries = [
            LogEntry::Line { at, text: b"GET / 200" },
            LogEntry::Line { at: None, text: b"\xff 1" },
            LogEntry::Line { at, text: b"" },
            LogEntry::Pause,
        ];
        let mut log = Vec::new();
        entries.iter().for_each(|entry| entry.write(&mut log));
        assert_eq!(log, b"1798113600123 GET / 200\n- \xff 1\n1798113600123 \n\n");
        let lines = log.strip_suffix(b"\n").unwrap().split(|byte| *byte == b'\n');
        assert_eq!(lines.map(LogEntry::parse).collect::<Vec<_>>(), entries);
    }

    #[test]
    fn anything_else_is_a_line_without_a_time() {
        for text in ["no time", "12x34 y", "99999999999999999999 x", "-1 x", "1798113600123", "\u{fc} x"] {
            let text = text.as_bytes();
            assert_eq!(LogEntry::parse(text), LogEntry::Line { at: None, text });
        }
    }
}
