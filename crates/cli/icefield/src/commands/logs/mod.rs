mod merge;
mod order;

use std::error::Error;
use std::time::Duration;

use clap::Args;
use console::Color;
use futures_util::{StreamExt as _, stream};
use icefield_api::{JobStatus, SCHEMA};
use icefield_client::{Client, ClientError, LogRequest, LogStream};
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_spec::{Name, ReplicaIndex, ServiceName, Timestamp};
use regex::bytes::Regex;
use serde_json::json;
use tokio::time::sleep;

use self::merge::{Lines, LogMerge, Merged, SourceLine, SourceLines};
use self::order::{LogOrder, Uncertainty};
use crate::args::time::TimeArgument;
use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::commands::naming::{full_name, service_or_replica};
use crate::commands::status::unknown_service;
use crate::{connect, output, render};

/// Shows the logs of a service or job
///
/// Merges stdout and stderr of all replicas in chronological order. With --json, prints one JSON line per log line. Output to a file or
/// pipe is unmodified. On a terminal, colours are kept and other control characters are escaped.
///
/// A ~ marks a line that may have been written before the one above it. This needs nodes that measure their clocks.
///
/// --since also includes replicas that have stopped or moved since then, as web/3@NODE. Nodes retain their logs for a day.
///
/// `icefield logs web --since 10m --grep ' 50[0-9] '` shows the failed requests of the last ten minutes.
#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// A service, or one replica of it: web or web/3, or shop/web in the namespace shop
    #[arg(value_name = "SERVICE[/N]")]
    what: String,
    /// Keep showing new lines until Ctrl-C, also those of new replicas
    #[arg(short, long)]
    follow: bool,
    /// Show only the last N lines
    #[arg(short = 'n', long, value_name = "N")]
    tail: Option<u32>,
    /// Show only lines since this time: relative (10m), or in local time (18:30, 2026-12-24, "2026-12-24 18:30")
    #[arg(long, value_name = "TIME")]
    since: Option<TimeArgument>,
    /// Show only lines written before this time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    until: Option<TimeArgument>,
    /// Show only lines that match this regular expression. Filtering happens on the nodes
    #[arg(long, value_name = "REGEX")]
    grep: Option<Regex>,
    /// Prefix each line with its timestamp, in local time
    #[arg(short, long)]
    timestamps: bool,
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    stale: StaleArgs,
}

/// The maximum number of concurrent log reads without --follow. Servers limit the streams per user.
const MAX_PARALLEL: usize = 64;

/// The interval at which a followed service is checked for new replicas.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) fn run(cluster: &ClusterArgs, arguments: &LogsArgs) -> Result<u8, CommandError> {
    read(arguments, || connect::require_for_read(cluster, arguments.stale), |_| true)
}

/// Shows the output, unless `may_read` rejects the service.
pub(crate) fn read(
    arguments: &LogsArgs,
    client: impl FnOnce() -> Result<Client, CommandError>,
    may_read: impl Fn(&ServiceName) -> bool,
) -> Result<u8, CommandError> {
    let (service, index) = service_or_replica(&arguments.what)?;
    if arguments.since.zip(arguments.until).is_some_and(|(since, until)| since.0 > until.0) {
        return Err(CommandError::new("--since is later than --until").hint(
            "durations count back from now, as in --since 5m --until 1m; a time later than now means yesterday",
        ));
    }
    let client = client()?;
    connect::runtime()?.block_on(async {
        let service = full_name(&client, &service).await?;
        if !may_read(&service) {
            return Err(CommandError::new(format!("your namespaces have no service or job {}", arguments.what)));
        }
        let started_at = connect::now();
        let mut reader = LogsReader {
            client,
            service,
            index,
            arguments,
            started_at,
            opened: Vec::new(),
            needs_prefix: false,
            order: LogOrder::default(),
            problem: None,
        };
        let locations = reader.locations_with_stopped().await?;
        if let Some(index) = index
            && locations.is_empty()
        {
            let service = &reader.service;
            return Err(CommandError::new(format!("no node has {service}/{index}"))
                .hint(format!("`icefield status {service}` shows its replicas")));
        }
        if arguments.follow { reader.follow(locations).await } else { reader.show(locations).await }
    })
}

/// A replica, and its node if that is known.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LogLocation {
    index: ReplicaIndex,
    node: Option<Name>,
    /// True if the replica no longer runs there.
    is_stopped: bool,
}

/// Reads the logs of a service.
struct LogsReader<'a> {
    client: Client,
    service: ServiceName,
    /// The replica that the user asked for.
    index: Option<ReplicaIndex>,
    arguments: &'a LogsArgs,
    started_at: Timestamp,
    /// All logs that were opened.
    opened: Vec<OpenedLog>,
    /// True if lines need a replica prefix.
    needs_prefix: bool,
    order: LogOrder,
    /// The first error of a log that could not be read.
    problem: Option<CommandError>,
}

struct OpenedLog {
    location: LogLocation,
    /// True until the log has closed or failed.
    is_open: bool,
    /// The time of the last line that was shown.
    last: Option<Timestamp>,
}

/// A log's index, and the error that interrupted it, if any.
type LogEnd = (usize, Option<Box<dyn Error + Send + Sync>>);

impl LogsReader<'_> {
    /// Prints the existing log lines.
    async fn show(mut self, locations: Vec<LogLocation>) -> Result<u8, CommandError> {
        let tail = self.arguments.tail.map(|lines| lines as usize);
        // The last lines of one group are merged with the next group, so that memory stays bounded.
        let tail = if locations.len() > MAX_PARALLEL { tail.or(Some(usize::MAX)) } else { tail };
        let mut groups = locations.chunks(MAX_PARALLEL).peekable();
        let mut last = SourceLines::default();
        while let Some(group) = groups.next() {
            let mut logs = self.open(group).await;
            logs.push(stream::iter([Ok(std::mem::take(&mut last))]).boxed());
            let mut merge = LogMerge::new(logs, false, tail);
            while let Some(merged) = merge.next().await {
                match merged {
                    Merged::Line(line) if groups.peek().is_some() => last.lines.push_back(line),
                    Merged::Line(line) => self.print(&line)?,
                    Merged::Ended(end) => self.on_end(end).await?,
                }
            }
        }
        self.problem.map_or(Ok(0), Err)
    }

    /// Prints existing lines, then streams new ones. Picks up new replicas, and reopens interrupted streams.
    async fn follow(mut self, locations: Vec<LogLocation>) -> Result<u8, CommandError> {
        let logs = self.open(&locations).await;
        if logs.is_empty()
            && let Some(problem) = self.problem
        {
            return Err(problem);
        }
        let mut merge = LogMerge::new(logs, true, self.arguments.tail.map(|lines| lines as usize));
        let mut refresh = Box::pin(sleep(REFRESH_INTERVAL));
        loop {
            tokio::select! {
                Some(merged) = merge.next() => match merged {
                    Merged::Line(line) => self.print(&line)?,
                    Merged::Ended(end) => self.on_end(end).await?,
                },
                () = &mut refresh => {
                    refresh.set(sleep(REFRESH_INTERVAL));
                    match self.locations().await {
                        Ok(locations) => self.open_new(locations).await.into_iter().for_each(|log| merge.add(log)),
                        Err(error) if self.opened.iter().all(|opened| !opened.is_open) => return Err(error),
                        Err(_) => {}
                    }
                }
            }
        }
    }

    /// Returns the replicas that are on a node.
    async fn locations(&mut self) -> Result<Vec<LogLocation>, CommandError> {
        let status = self.client.status(None, connect::NO_WAIT).await?;
        self.order.follow(&status.nodes);
        let Self { service, index, .. } = &*self;
        if let Some(job) = status.jobs.iter().find(|job| job.name == *service) {
            // The status lists only the newest attempts of a job. An earlier one can be asked for by its number.
            let earlier = index.map(|index| vec![LogLocation { index, node: None, is_stopped: false }]);
            let listed = attempts(job).into_iter().filter(|location| index.is_none_or(|index| index == location.index));
            return Ok(Some(listed.collect())
                .filter(|listed: &Vec<_>| !listed.is_empty())
                .or(earlier)
                .unwrap_or_default());
        }
        let names = status.services.iter().map(|known| known.name.as_str());
        let known = status.services.iter().find(|known| known.name == *service);
        let known = known.ok_or_else(|| unknown_service(service.as_str(), names))?;
        let placed = known.replicas.iter().filter(|replica| replica.node.is_some());
        let wanted = placed.filter(|replica| index.is_none_or(|index| index == replica.index));
        Ok(wanted
            .map(|replica| LogLocation { index: replica.index, node: replica.node.clone(), is_stopped: false })
            .collect())
    }

    /// Like `locations`, but includes replicas that have left their node if their logs may be relevant.
    async fn locations_with_stopped(&mut self) -> Result<Vec<LogLocation>, CommandError> {
        let locations = self.locations().await;
        if self.arguments.since.is_none() && locations.as_ref().is_ok_and(|locations| !locations.is_empty()) {
            return locations;
        }
        // The logs of running replicas are still worth showing if this request fails.
        let ended = self.client.archived_logs(&self.service).await.map_or_else(|_| Vec::new(), |ended| ended.logs);
        let wanted = ended.into_iter().filter(|log| self.index.is_none_or(|index| index == log.index));
        let ended: Vec<LogLocation> =
            wanted.map(|log| LogLocation { index: log.index, node: Some(log.node), is_stopped: true }).collect();
        match locations {
            // The service may have been removed.
            Err(_) if !ended.is_empty() => Ok(ended),
            locations => Ok(locations?.into_iter().chain(ended).collect()),
        }
    }

    /// Opens the logs of these replicas.
    async fn open(&mut self, locations: &[LogLocation]) -> Vec<Lines<LogEnd>> {
        let LogsArgs { follow, tail, since, until, ref grep, .. } = *self.arguments;
        let request = LogRequest {
            tail,
            follow,
            since: since.map(|since| since.0),
            until: until.map(|until| until.0),
            grep: grep.as_ref().map(ToString::to_string),
            node: None,
        };
        let client = &self.client;
        let service = &self.service;
        let opening = locations.iter().map(|location| {
            let node = if location.is_stopped { location.node.clone() } else { None };
            let request = LogRequest { node, ..request.clone() };
            async move { client.logs(service, location.index, &request).await }
        });
        let opened: Vec<_> = stream::iter(opening).buffered(MAX_PARALLEL).collect().await;
        let mut logs = Vec::new();
        for (location, result) in locations.iter().zip(opened) {
            match result {
                Ok(log) => logs.push(self.add(location, log)),
                Err(error) => self.note(self.unreadable(location.index, error)),
            }
        }
        logs
    }

    /// Opens the logs of newly placed replicas, and reopens interrupted ones.
    async fn open_new(&mut self, locations: Vec<LogLocation>) -> Vec<Lines<LogEnd>> {
        let mut logs = Vec::new();
        for location in locations {
            let mut earlier = self.opened.iter().filter(|opened| opened.location == location);
            if earlier.any(|opened| opened.is_open) {
                continue;
            }
            let last =
                self.opened.iter().filter(|opened| opened.location == location).filter_map(|opened| opened.last).max();
            let request = LogRequest {
                follow: true,
                since: Some(last.map_or(self.started_at, |last| Timestamp::from_millis(last.millis() + 1))),
                grep: self.arguments.grep.as_ref().map(ToString::to_string),
                ..LogRequest::default()
            };
            // A replica that has not been started yet has no log. It is tried again.
            if let Ok(log) = self.client.logs(&self.service, location.index, &request).await {
                logs.push(self.add(&location, log));
            }
        }
        logs
    }

    /// Adds a log that was opened, and returns its lines.
    fn add(&mut self, location: &LogLocation, log: LogStream) -> Lines<LogEnd> {
        let number = self.opened.len();
        self.needs_prefix |= self.opened.iter().any(|opened| opened.location != *location);
        self.opened.push(OpenedLog { location: location.clone(), is_open: true, last: None });
        let next = move |log: Option<LogStream>| async move {
            let mut log = log?;
            let received = match log.next().await {
                Ok(Some(received)) => received,
                end => return Some((Err((number, end.err().map(Into::into))), None)),
            };
            let lines = received.lines.into_iter().map(|line| SourceLine { source: number, line }).collect();
            Some((Ok(SourceLines { lines, paused: received.paused }), Some(log)))
        };
        stream::unfold(Some(log), next).boxed()
    }

    async fn on_end(&mut self, (number, error): LogEnd) -> Result<(), CommandError> {
        self.opened[number].is_open = false;
        if let Some(error) = error {
            // A server also closes the log when this user may no longer read it. This request then fails with the reason.
            self.client.members().await?;
            let index = self.opened[number].location.index;
            if !self.arguments.follow {
                self.note(CommandError::caused_by(
                    format!("the log stream of {}/{index} was interrupted", self.service),
                    &*error,
                ));
            }
        }
        Ok(())
    }

    fn unreadable(&self, index: ReplicaIndex, error: ClientError) -> CommandError {
        let is_named = self.index.is_some();
        let error = CommandError::from(error);
        if is_named { error } else { error.cause(format!("so the output of {}/{index} is missing", self.service)) }
    }

    /// Saves the first error to return later, and prints subsequent ones immediately.
    fn note(&mut self, problem: CommandError) {
        match &self.problem {
            None => self.problem = Some(problem),
            Some(_) => output::report(&problem),
        }
    }

    fn print(&mut self, SourceLine { source, line }: &SourceLine) -> Result<(), CommandError> {
        const COLOURS: [Color; 5] = [Color::Cyan, Color::Green, Color::Yellow, Color::Magenta, Color::Blue];
        let opened = &mut self.opened[*source];
        opened.last = line.at.max(opened.last);
        let location = &self.opened[*source].location;
        let replica = format!("{}/{}", self.service, location.index);
        let Uncertainty { error, may_be_earlier } = self.order.next(location.node.as_ref(), line.at);
        if self.arguments.json.json {
            let text = String::from_utf8_lossy(&line.text);
            let mut entry =
                json!({ "schema": SCHEMA, "replica": replica, "node": location.node, "at": line.at, "line": text });
            if self.order.has_clocks() {
                entry["error"] = json!(error);
                entry["may_be_earlier"] = may_be_earlier.into();
            }
            return output::json_line(&entry);
        }
        let mut head = String::new();
        if self.needs_prefix && self.order.has_clocks() {
            head = format!("{} ", style(if may_be_earlier { '~' } else { ' ' }).yellow());
        }
        if self.arguments.timestamps {
            let time = line.at.map_or_else(|| "-".into(), |at| render::time(at, "%F %T%.3f"));
            head += &format!("{} ", style(format!("{time:23}")).dim());
        }
        if self.needs_prefix {
            let node = if location.is_stopped { location.node.as_ref() } else { None };
            let name = node.map_or_else(|| replica.clone(), |node| format!("{replica}@{node}"));
            head += &format!("{} ", style(name).fg(COLOURS[location.index.get() as usize % COLOURS.len()]));
        }
        output::program_line(&head, &line.text)
    }
}

/// Returns the attempts of a job's newest run that were on a node.
fn attempts(job: &JobStatus) -> Vec<LogLocation> {
    let run = job.run.iter().chain(&job.last).find(|run| !run.attempts.is_empty());
    let attempts = run.into_iter().flat_map(|run| &run.attempts).filter(|attempt| attempt.node.is_some());
    attempts
        .map(|attempt| LogLocation { index: attempt.index, node: attempt.node.clone(), is_stopped: false })
        .collect()
}
