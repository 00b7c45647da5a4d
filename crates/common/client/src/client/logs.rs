use std::collections::VecDeque;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use icefield_api::operations::{GetLogs, ListArchivedLogs};
use icefield_api::{ArchivedLogs, LogEntry};
use icefield_spec::{Name, ReplicaIndex, ServiceName, Timestamp};

use super::{Client, ClientError};

/// The filters and options of a log query.
#[derive(Debug, Clone, Default)]
pub struct LogRequest {
    /// The number of lines to tail; `None` for all.
    pub tail: Option<u32>,
    /// True to keep streaming new lines.
    pub follow: bool,
    /// The start of the time range.
    pub since: Option<Timestamp>,
    /// The end of the time range (exclusive).
    pub until: Option<Timestamp>,
    /// The regular expression that each line must match.
    pub grep: Option<String>,
    /// The node that has the log, if the replica no longer runs there.
    pub node: Option<Name>,
}

/// A line of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The time at which it was written, if that is known.
    pub at: Option<Timestamp>,
    /// The line without its newline.
    pub text: Vec<u8>,
}

/// A log that is being received.
pub struct LogStream {
    body: Pin<Box<dyn Stream<Item = Result<Bytes, reqwest::Error>> + Send>>,
    /// The buffered partial line.
    unfinished: Vec<u8>,
}

/// A batch of log lines.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LogLines {
    /// The lines, oldest first.
    pub lines: VecDeque<LogLine>,
    /// True if this batch caught up with the end of the log.
    pub paused: bool,
}

impl Client {
    /// Returns the log of replica `index` of `service`.
    pub async fn logs(
        &self,
        service: &ServiceName,
        index: ReplicaIndex,
        request: &LogRequest,
    ) -> Result<LogStream, ClientError> {
        let LogRequest { tail, follow, since, until, grep, node } = request;
        let call = self.prepare(GetLogs, [service, &index], &())?.query("follow", follow).query_if("tail", *tail);
        let call = call.query_if("since", since.map(Timestamp::millis)).query_if("until", until.map(Timestamp::millis));
        let call = call.query_if("grep", grep.as_ref()).query_if("node", node.as_ref()).query("times", true);
        // No timeout: a busy service's log streams at the reader's pace.
        let call = call.timeout(None);
        let answered = self.try_each_server(&call.request, |response| async { Ok(response) }).await;
        let (response, _) = answered.map_err(|attempt| attempt.error)?;
        Ok(LogStream { body: Box::pin(response.bytes_stream()), unfinished: Vec::new() })
    }

    /// Lists the archived logs of stopped or moved replicas of `service`.
    pub async fn archived_logs(&self, service: &ServiceName) -> Result<ArchivedLogs, ClientError> {
        self.call(ListArchivedLogs, [service], &()).await
    }
}

impl LogStream {
    /// Returns the next lines; `None` at the end of the log. Cancel-safe.
    ///
    /// # Errors
    /// The log is interrupted.
    pub async fn next(&mut self) -> Result<Option<LogLines>, reqwest::Error> {
        let Some(chunk) = self.body.next().await.transpose()? else {
            let last = std::mem::take(&mut self.unfinished);
            let mut lines = LogLines::default();
            if !last.is_empty() {
                lines.add(&last);
            }
            return Ok((!lines.lines.is_empty()).then_some(lines));
        };
        let mut lines = LogLines::default();
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            match part.strip_suffix(b"\n") {
                Some(line) if self.unfinished.is_empty() => lines.add(line),
                end => {
                    self.unfinished.extend_from_slice(end.unwrap_or(part));
                    // A faulty agent must not fill the memory with one endless line.
                    if end.is_some() || self.unfinished.len() > 2 * LogEntry::MAX_BYTES {
                        lines.add(&std::mem::take(&mut self.unfinished));
                    }
                }
            }
        }
        Ok(Some(lines))
    }
}

impl LogLines {
    fn add(&mut self, line: &[u8]) {
        match LogEntry::parse(line) {
            LogEntry::Line { at, text } => {
                self.lines.push_back(LogLine { at, text: text.to_vec() });
                self.paused = false;
            }
            LogEntry::Pause => self.paused = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::iter;

    use super::*;

    fn stream(chunks: &[&'static str]) -> LogStream {
        let chunks: Vec<_> = chunks.iter().map(|chunk| Ok(Bytes::from_static(chunk.as_bytes()))).collect();
        LogStream { body: Box::pin(iter(chunks)), unfinished: Vec::new() }
    }

    async fn read(mut stream: LogStream) -> Vec<(Vec<(Option<u64>, String)>, bool)> {
        let mut all = Vec::new();
        while let Some(LogLines { lines, paused }) = stream.next().await.unwrap() {
            let text = |line: LogLine| (line.at.map(Timestamp::millis), String::from_utf8(line.text).unwrap());
            all.push((lines.into_iter().map(text).collect(), paused));
        }
        all
    }

    #[tokio::test]
    async fn lines_are_put_together_however_they_arrive() {
        let line = |at, text: &str| (at, text.to_owned());
        let timed = stream(&["5 one\n6 t", "wo\n\n", "- three\n\n7 four"]);
        assert_eq!(
            read(timed).await,
            [
                (vec![line(Some(5), "one")], false),
                (vec![line(Some(6), "two")], true),
                (vec![line(None, "three")], true),
                (vec![line(Some(7), "four")], false),
            ]
        );
    }
}
