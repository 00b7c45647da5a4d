use std::collections::VecDeque;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use icefield_api::operations::{GetLogs, ListEndedLogs};
use icefield_api::{EndedLogs, ErrorCode, LogEntry, TIMED_LOG};
use icefield_spec::{Name, ReplicaIndex, ServiceName, Timestamp};
use reqwest::header::CONTENT_TYPE;

use super::{Client, ClientError};

/// The lines of a log that a client asks for.
#[derive(Debug, Clone, Default)]
pub struct LogRequest {
    /// The number of last lines; `None` for all.
    pub tail: Option<u32>,
    /// True if new lines are wanted as soon as they are written.
    pub follow: bool,
    /// The time of the first line.
    pub since: Option<Timestamp>,
    /// The time before which a line must have been written.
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
    /// The line without its end.
    pub text: Vec<u8>,
}

/// A log that is being received.
pub struct LogStream {
    body: Pin<Box<dyn Stream<Item = Result<Bytes, reqwest::Error>> + Send>>,
    has_times: bool,
    /// The beginning of a line whose end has not arrived yet.
    unfinished: Vec<u8>,
}

/// The lines that have arrived together.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LogLines {
    /// The lines, oldest first.
    pub lines: VecDeque<LogLine>,
    /// True if there were no more lines when these were sent.
    pub paused: bool,
}

impl Client {
    /// Returns the log of replica `index` of `service`. The lines of earlier versions' agents have no times, and are not chosen by
    /// time or text.
    ///
    /// # Errors
    /// Among others, if the servers are of an earlier version and the request chooses lines by time or text.
    pub async fn logs(
        &self,
        service: &ServiceName,
        index: ReplicaIndex,
        request: &LogRequest,
    ) -> Result<LogStream, ClientError> {
        let LogRequest { tail, follow, since, until, grep, node } = request;
        let ask = async |with_times: bool| {
            let call = self.prepare(GetLogs, [service, &index], &())?.query("follow", follow).query_if("tail", *tail);
            let call =
                call.query_if("since", since.map(Timestamp::millis)).query_if("until", until.map(Timestamp::millis));
            let call = call
                .query_if("grep", grep.as_ref())
                .query_if("node", node.as_ref())
                .query_if("times", with_times.then_some(true));
            // The log of a busy service takes as long as its reader.
            let call = call.timeout(None);
            let answered = self.try_each_server(&call.request, |response| async { Ok(response) }).await;
            answered.map(|(response, _)| response).map_err(|unanswered| unanswered.error)
        };
        let is_simple = since.is_none() && until.is_none() && grep.is_none() && node.is_none();
        let response = match ask(true).await {
            // Servers of earlier versions refuse options that they do not know.
            Err(ClientError::Refused(body)) if body.code == ErrorCode::Invalid && is_simple => ask(false).await?,
            answer => answer?,
        };
        let has_times = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == TIMED_LOG);
        Ok(LogStream { body: Box::pin(response.bytes_stream()), has_times, unfinished: Vec::new() })
    }

    /// Returns the logs of replicas of `service` that no longer run where they were.
    pub async fn ended_logs(&self, service: &ServiceName) -> Result<EndedLogs, ClientError> {
        self.call(ListEndedLogs, [service], &()).await
    }
}

impl LogStream {
    /// True if the lines have times and the sender says when it has no more. Agents of earlier versions send neither.
    pub fn has_times(&self) -> bool {
        self.has_times
    }

    /// Returns the next lines; `None` at the end of the log. If this is cancelled, no line is lost.
    ///
    /// # Errors
    /// The log breaks off.
    pub async fn next(&mut self) -> Result<Option<LogLines>, reqwest::Error> {
        let Some(piece) = self.body.next().await.transpose()? else {
            let last = std::mem::take(&mut self.unfinished);
            let mut lines = LogLines::default();
            if !last.is_empty() {
                lines.add(&last, self.has_times);
            }
            return Ok((!lines.lines.is_empty()).then_some(lines));
        };
        let mut lines = LogLines::default();
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            match part.strip_suffix(b"\n") {
                Some(line) if self.unfinished.is_empty() => lines.add(line, self.has_times),
                end => {
                    self.unfinished.extend_from_slice(end.unwrap_or(part));
                    // The agents of earlier versions do not limit the length of a line.
                    if end.is_some() || self.unfinished.len() > 2 * LogEntry::LONGEST {
                        lines.add(&std::mem::take(&mut self.unfinished), self.has_times);
                    }
                }
            }
        }
        Ok(Some(lines))
    }
}

impl LogLines {
    fn add(&mut self, line: &[u8], has_times: bool) {
        let entry = if has_times { LogEntry::parse(line) } else { LogEntry::Line { at: None, text: line } };
        match entry {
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
    use icefield_api::ErrorBody;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn stream(pieces: &[&'static str], has_times: bool) -> LogStream {
        let pieces: Vec<_> = pieces.iter().map(|piece| Ok(Bytes::from_static(piece.as_bytes()))).collect();
        LogStream { body: Box::pin(iter(pieces)), has_times, unfinished: Vec::new() }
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
        let timed = stream(&["5 one\n6 t", "wo\n\n", "- three\n\n7 four"], true);
        assert_eq!(
            read(timed).await,
            [
                (vec![line(Some(5), "one")], false),
                (vec![line(Some(6), "two")], true),
                (vec![line(None, "three")], true),
                (vec![line(Some(7), "four")], false),
            ]
        );
        let plain = stream(&["5 one\n\nt", "wo"], false);
        let expected =
            [(vec![line(None, "5 one"), line(None, "")], false), (vec![], false), (vec![line(None, "two")], false)];
        assert_eq!(read(plain).await, expected);
    }

    #[tokio::test]
    async fn servers_of_earlier_versions_are_asked_again_without_times() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = vec![0; 4096];
                let length = stream.read(&mut head).await.unwrap();
                let asks_for_times = String::from_utf8_lossy(&head[..length]).contains("times=true");
                let refusal = ErrorBody::new(ErrorCode::Invalid, "unknown field `times`");
                let (status, body) = match asks_for_times {
                    true => ("400 Bad Request", serde_json::to_string(&refusal).unwrap()),
                    false => ("200 OK", "1 line\n".to_owned()),
                };
                let length = body.len();
                let answer =
                    format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        let (client, web) = (Client::new([url]), "web".parse().unwrap());
        let log = client.logs(&web, ReplicaIndex::new(0), &LogRequest::default()).await.unwrap();
        assert_eq!(read(log).await[0].0, [(None, "1 line".to_owned())]);
        let filtered = LogRequest { grep: Some("x".into()), ..LogRequest::default() };
        assert!(
            client.logs(&web, ReplicaIndex::new(0), &filtered).await.is_err(),
            "the whole log is not what was asked for"
        );
    }
}
