use std::time::Duration;

use icefield_api::{ReplicaState, RolloutState, Status};
use icefield_client::{Client, LogRequest};
use icefield_spec::{Name, ReplicaIndex, ServiceName};

use super::{Unfinished, service_progress};

/// The log of one replica, or of one attempt of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSource {
    /// The service or job.
    pub name: ServiceName,
    /// The replica or attempt.
    pub index: ReplicaIndex,
    /// The node that has the log. With it, the log is found even if the replica has just been removed.
    pub node: Option<Name>,
}

impl LogSource {
    /// The maximum number of services and jobs whose logs are shown for one rollout.
    pub const MAX_SHOWN: usize = 3;

    /// Returns the logs of new replicas that have crashed, and of other failures if the rollout `has_failed`; one for each service or job.
    /// Read them at once: the rollout may take minutes to fail, and its rollback removes the replicas.
    pub fn of_failures(status: &Status, has_failed: bool) -> impl Iterator<Item = Self> {
        let replicas = status.services.iter().filter_map(move |service| {
            let is_rolling = service.rollout.as_ref().is_some_and(|rollout| rollout.state == RolloutState::Progressing);
            let crashed = service.replicas.iter().find(|replica| {
                let is_new = is_rolling && replica.revision == Some(service.revision);
                is_new && matches!(replica.state, ReplicaState::Failed | ReplicaState::CrashLoop)
            });
            let is_failed = has_failed && matches!(service_progress(service, 0), Some(Unfinished::Failed(_)));
            let worst = service.replicas.iter().min_by_key(|replica| replica.state == ReplicaState::Healthy);
            let replica = if is_failed { crashed.or(worst) } else { crashed };
            replica.map(|replica| Self { name: service.name.clone(), index: replica.index, node: replica.node.clone() })
        });
        let jobs = status.jobs.iter().filter(move |job| has_failed && !job.succeeded).filter_map(|job| {
            let attempt = job.last.as_ref()?.attempts.last()?;
            Some(Self { name: job.name.clone(), index: attempt.index, node: attempt.node.clone() })
        });
        replicas.chain(jobs)
    }

    /// Returns the last lines, each after `NAME/INDEX> `, and the error at the head of a stack trace that is too long for them. They only
    /// add to a report, so a log that cannot be read in time has none.
    pub async fn tail(&self, client: &Client) -> Vec<String> {
        const LINES: u32 = 100;
        const TIMEOUT: Duration = Duration::from_secs(5);
        let Self { name, index, node } = self;
        let request = LogRequest { tail: Some(LINES), node: node.clone(), ..LogRequest::default() };
        let mut lines = Vec::new();
        let read = async {
            let mut log = client.logs(name, *index, &request).await.ok()?;
            while let Some(piece) = log.next().await.ok()? {
                let texts = piece.lines.iter().map(|line| String::from_utf8_lossy(&line.text));
                lines.extend(texts.map(String::from));
            }
            Some(())
        };
        let _ = tokio::time::timeout(TIMEOUT, read).await;
        excerpt(&lines).into_iter().map(|text| format!("{name}/{index}> {text}")).collect()
    }
}

/// Returns the last of `lines`, after the last error message if none of them is one. Node.js, Java, Go and Rust print it first.
fn excerpt(lines: &[String]) -> Vec<&str> {
    const SHOWN: usize = 15;
    let is_error = |line: &&String| {
        let head = line.split(':').next().filter(|head| !head.starts_with(char::is_whitespace)).unwrap_or_default();
        ["Error", "Exception", "panic"].iter().any(|word| head.contains(word))
    };
    let (before, last) = lines.split_at(lines.len().saturating_sub(SHOWN));
    let error = before.iter().rfind(is_error).filter(|_| !last.iter().any(|line| is_error(&line)));
    error.into_iter().flat_map(|error| [error.as_str(), "…"]).chain(last.iter().map(String::as_str)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_has_the_error_wherever_the_language_prints_it() {
        let lines = |text: String| text.lines().map(str::to_owned).collect::<Vec<_>>();
        let frames = "    at Module.makeError (node:internal/modules:1:1)\n".repeat(30);
        let node = lines(format!("started\nError: Cannot find module 'x'\n{frames}npm error code 1"));
        assert_eq!(excerpt(&node)[..2], ["Error: Cannot find module 'x'", "…"]);
        let python = lines(format!("OSError: handled\n{frames}KeyError: 'URL'"));
        assert_eq!(excerpt(&python), python[python.len() - 15..]);
    }
}
