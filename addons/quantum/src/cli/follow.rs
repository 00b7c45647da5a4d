//! Follows a run by executing a command in its first replica. This uses the same path and permissions as `icefield exec`.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use console::Term;
use futures_util::StreamExt as _;
use icefield::render::LiveText;
use icefield::{CommandError, output};
use icefield_api::{ReplicaState, ServiceStatus, SessionRequest};
use icefield_client::{Client, ClientError};
use icefield_command::client::applied_spec;
use icefield_command::rollout::StatusFollower;
use icefield_spec::{ReplicaIndex, ServiceName};

use super::declare::{REPLICAS, TIMEOUT};
use super::package::PROGRAM;
use super::render;
use crate::{RunState, Stage};

/// The size limit of one serialized state, in bytes.
const MAX_LINE: usize = 128 << 20;

/// The number of restarts of one replica after which a run has failed.
const MAX_RESTARTS: u32 = 3;

/// The interval between progress lines when the output is not a terminal.
const PLAIN_OUTPUT_INTERVAL: Duration = Duration::from_secs(5);

/// The time without progress after which a stall is reported.
const STALL_THRESHOLD: Duration = Duration::from_secs(30);

/// The grace period after a run's timeout before the client gives up. The first replica enforces the timeout, unless it is hung or
/// unplaced.
const TIMEOUT_GRACE: Duration = Duration::from_secs(30);

/// The progress display of a run.
struct Display {
    live: LiveText,
    state: RunState,
    changed: Instant,
    /// The reason why a replica is not running.
    waiting: Option<String>,
    is_first_running: bool,
    printed: (Instant, String),
}

impl Display {
    fn refresh(&mut self) -> Result<(), CommandError> {
        let silent = self.changed.elapsed().as_secs() / STALL_THRESHOLD.as_secs() * STALL_THRESHOLD.as_secs();
        let waiting = self.waiting.clone().or_else(|| (silent > 0).then(|| format!("no progress for {silent} s")));
        let line = render::progress(&self.state, waiting.as_deref());
        if self.live.is_live() {
            return self.live.show(&line);
        }
        if self.printed.0.elapsed() >= PLAIN_OUTPUT_INTERVAL && self.printed.1 != line {
            output::print_to_stderr(&line);
            self.printed = (Instant::now(), line);
        }
        Ok(())
    }
}

/// Shows the progress of a run, and returns its final state.
pub(super) async fn wait_until_finished(client: &Client, run: &ServiceName) -> Result<RunState, CommandError> {
    let display = RefCell::new(Display {
        live: LiveText::new(Term::stderr()),
        state: RunState::Connecting,
        changed: Instant::now(),
        waiting: None,
        is_first_running: false,
        printed: (Instant::now(), String::new()),
    });
    let spec = applied_spec(client).await?;
    let setting = |name: &str| spec.services.get(run)?.unit.env.get(name)?.parse::<u32>().ok();
    let size = setting(REPLICAS).unwrap_or(1);
    let timeout = setting(TIMEOUT).unwrap_or(u32::MAX);
    let end = tokio::select! {
        () = tokio::time::sleep(Duration::from_secs(timeout.into()) + TIMEOUT_GRACE) => {
            Ok(RunState::Failed(format!("the simulation timed out after {timeout} s")))
        }
        end = states(client, run, &display) => end,
        end = replicas(client, run, size, &display) => end,
    };
    let live = &mut display.borrow_mut().live;
    if live.is_live() {
        live.show("")?;
    }
    end
}

/// Returns the request to run a hidden subcommand of `icefield quantum` beside a replica, whose package is first in its `PATH`.
fn exec_in_replica(subcommand: &str) -> SessionRequest {
    let command = [PROGRAM, subcommand].map(String::from).into();
    SessionRequest::Exec { command, input: false, terminal: None }
}

/// Queries a run's stage. Returns `None` if its first replica is unreachable or permission is denied.
pub(super) async fn stage(client: &Client, run: &ServiceName) -> Option<Stage> {
    let ask = async {
        let session = client.session(run, ReplicaIndex::new(0), &exec_in_replica("stage")).await.ok()?;
        let mut chunks = session.read("output").await.ok()?;
        let mut json = Vec::new();
        while let Some(chunk) = chunks.next().await
            && json.len() < 1024
        {
            json.extend_from_slice(&chunk.ok()?);
        }
        serde_json::from_slice(&json).ok()
    };
    tokio::time::timeout(Duration::from_secs(5), ask).await.ok()?
}

/// Reads the states of the run from its first replica, wherever that is, until one is final.
async fn states(client: &Client, run: &ServiceName, display: &RefCell<Display>) -> Result<RunState, CommandError> {
    let request = exec_in_replica("watch");
    let mut pause = Duration::from_millis(20);
    loop {
        tokio::time::sleep(pause).await;
        if !display.borrow().is_first_running {
            continue;
        }
        // Each session is an entry of the audit log.
        pause = Duration::from_millis(500);
        let session = match client.session(run, ReplicaIndex::new(0), &request).await {
            Ok(session) => session,
            Err(ClientError::Rejected(body)) if is_permission_error(body.code) => {
                return Err(ClientError::Rejected(body).into());
            }
            Err(_) => continue,
        };
        let Ok(mut chunks) = session.read("output").await else { continue };
        let mut line = Vec::new();
        while let Some(Ok(chunk)) = chunks.next().await {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.len() > MAX_LINE {
                    return Ok(RunState::Failed("the simulation's results are too large".into()));
                }
                if part.ends_with(b"\n") {
                    let state: RunState = serde_json::from_slice(&std::mem::take(&mut line))
                        .map_err(|error| CommandError::caused_by(format!("cannot read the state of {run}"), &error))?;
                    if state.is_final() {
                        return Ok(state);
                    }
                    let mut display = display.borrow_mut();
                    display.state = state;
                    display.changed = Instant::now();
                    display.refresh()?;
                }
            }
        }
    }
}

const fn is_permission_error(code: icefield_api::ErrorCode) -> bool {
    matches!(code, icefield_api::ErrorCode::Forbidden | icefield_api::ErrorCode::Unauthenticated)
}

/// Follows the `size` replicas of the run. Returns if they keep crashing, or if the run is scaled or gone.
async fn replicas(
    client: &Client,
    run: &ServiceName,
    size: u32,
    display: &RefCell<Display>,
) -> Result<RunState, CommandError> {
    let mut statuses = StatusFollower::new(client);
    loop {
        let status = statuses.next(Duration::from_secs(1)).await;
        let status = status.map_err(|error| {
            error.hint(format!("the run continues; wait for it with `icefield quantum result {run}`"))
        })?;
        if let Some(status) = status {
            let service = status.services.iter().find(|service| service.name == *run && service.desired > 0);
            let ServiceStatus { replicas, desired, .. } =
                service.ok_or_else(|| CommandError::new(format!("{run} was stopped")))?;
            if *desired < size {
                return Ok(RunState::Failed(format!("the run needs {size} replicas, and was scaled to {desired}")));
            }
            if let Some(replica) = replicas.iter().find(|replica| replica.restarts >= MAX_RESTARTS) {
                let index = replica.index;
                let how = replica.message.as_deref().unwrap_or("no reason reported");
                return Ok(RunState::Failed(format!("replica {index} exited {} times: {how}", replica.restarts)));
            }
            let runs = |state| matches!(state, ReplicaState::Running | ReplicaState::Healthy);
            let mut display = display.borrow_mut();
            display.is_first_running = replicas.first().is_some_and(|first| runs(first.state));
            display.waiting = replicas.iter().find(|replica| !runs(replica.state)).map(|replica| {
                let reason = replica.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
                format!("waiting for replica {}{reason}", replica.index)
            });
        }
        display.borrow_mut().refresh()?;
    }
}
