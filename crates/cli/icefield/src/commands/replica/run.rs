use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use clap::Args;
use icefield_api::operations::{ControlRollout, ScaleService};
use icefield_api::{ReplicaReport, ReplicaState, ReplicaStatus, RolloutAction, ScaleRequest, SessionRequest};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::client::applied_spec;
use icefield_command::rollout::StatusFollower;
use icefield_placement::ReplicaId;
use icefield_spec::{ReplicaIndex, Run, ServiceName};

use super::exec::{run_session, termination_signal};
use super::terminal;
use crate::args::ClusterArgs;
use crate::commands::naming::{full_name, service_or_replica};
use crate::commands::status::unknown_service;
use crate::commands::wait::is_job;
use crate::{connect, output};

/// The time that a replica gets to start, including the download of its image.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// The time for which a replica that is not healthy must stay up. One that cannot start usually exits sooner.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Runs a command in a one-off container of a service
///
/// The container has the service's image, variables, secrets, network and volumes, and shares the memory of a replica. The command follows
/// the image's entry point. It gets stdin, and a TTY if run from a terminal. The exit code is the command's.
///
/// If the service keeps crashing or is scaled to 0, a replica is started without its program for as long as the command runs.
///
///   icefield run shop/web -- python manage.py migrate
///   icefield run shop/web --entrypoint sh
#[derive(Debug, Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct RunArgs {
    /// A service, or the replica whose volumes to use
    #[arg(value_name = "SERVICE[/N]")]
    replica: String,
    /// Run this program instead of the entry point
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// Set a variable for this command; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// The command and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<String>,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &RunArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    let done = runtime.block_on(execute(&client, arguments, std::future::pending::<()>()));
    // A blocked write to stdout must not prevent this process from exiting.
    runtime.shutdown_background();
    done
}

/// Runs the command until it exits, or a signal or `hang_up` ends it. Afterwards the service is as it was.
pub(crate) async fn execute(client: &Client, arguments: &RunArgs, hang_up: impl Future) -> Result<u8, CommandError> {
    let (service, index) = service_or_replica(&arguments.replica)?;
    let service = full_name(client, &service).await?;
    if is_job(client, &service).await {
        return Err(
            CommandError::new(format!("{service} is a job")).hint(format!("run it with `icefield job run {service}`"))
        );
    }
    if arguments.command.is_empty() && arguments.entrypoint.is_none() {
        return Err(
            CommandError::new("no command was given").hint(format!("for a shell, use `icefield run {service} sh`"))
        );
    }
    let mut host = Host { client, service: &service, is_held: false, former_scale: None };
    let session = async {
        let replica = ReplicaId::new(service.clone(), host.start(index).await?);
        let has_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        let request = SessionRequest::Run {
            command: arguments.command.clone(),
            entrypoint: arguments.entrypoint.clone(),
            env: arguments.env.iter().cloned().collect(),
            terminal: has_terminal.then(terminal::describe),
        };
        run_session(client, &replica, &request, (has_terminal, true)).await
    };
    let result = tokio::select! {
        result = session => result,
        code = termination_signal() => Ok(code),
        _ = hang_up => Ok(1),
    };
    host.restore().await?;
    result
}

/// The service whose replica the container joins, and what was changed to have one.
struct Host<'a> {
    client: &'a Client,
    service: &'a ServiceName,
    is_held: bool,
    former_scale: Option<ScaleRequest>,
}

impl Host<'_> {
    /// Returns a replica whose container runs, and is unlikely to exit.
    async fn start(&mut self, index: Option<ReplicaIndex>) -> Result<ReplicaIndex, CommandError> {
        let (service, spec) = (self.service, applied_spec(self.client).await?);
        let declared = spec.services.get(service).ok_or_else(|| {
            unknown_service(service.as_str(), spec.services.keys().map(ServiceName::as_str))
                .cause("a first release that fails is removed, unless it is pushed with `-o no-wait`")
        })?;
        if !matches!(&declared.unit.run, Run::Container(container) if container.vm.is_none()) {
            return Err(CommandError::new(format!("{service} is not a container")).hint("use `icefield exec`"));
        }
        if declared.replicas == 0 && !declared.daemon {
            let status = self.client.status(None, connect::NO_WAIT).await?;
            let is_manual = status.services.iter().any(|known| known.name == *service && known.scale.is_some());
            // A service that only sleeps may run its program.
            let is_asleep = declared.autoscale.is_some() && !is_manual;
            if !is_asleep {
                self.hold(None).await?;
            }
            self.client
                .call(ScaleService, [service], &ScaleRequest { replicas: Some(1), allow_unplaced: false })
                .await?;
            self.former_scale = Some(ScaleRequest { replicas: (!is_asleep).then_some(0), allow_unplaced: true });
        }
        let (started, mut statuses) = (Instant::now(), StatusFollower::new(self.client));
        let (mut shown, mut up_since) = (String::new(), None);
        while started.elapsed() < START_TIMEOUT {
            let Some(status) = statuses.next(Duration::from_secs(1)).await? else { continue };
            let replicas =
                status.services.iter().filter(|known| known.name == *service).flat_map(|known| &known.replicas);
            let replicas: Vec<_> =
                replicas.filter(|replica| index.is_none_or(|index| index == replica.index)).collect();
            let is_idle = |replica: &ReplicaStatus| replica.message.as_deref() == Some(ReplicaReport::HELD);
            let is_up = |replica: &ReplicaStatus| replica.state.is_running() && replica.restarts == 0;
            up_since = replicas.iter().any(|replica| is_up(replica)).then(|| up_since.unwrap_or_else(Instant::now));
            let has_settled = up_since.is_some_and(|since| since.elapsed() > SETTLE_TIME);
            let is_stable =
                |replica: &ReplicaStatus| replica.state == ReplicaState::Healthy || has_settled && is_up(replica);
            if let Some(replica) =
                replicas.iter().find(|replica| is_idle(replica) || !self.is_held && is_stable(replica))
            {
                return Ok(replica.index);
            }
            let Some(first) = replicas.first() else {
                return Err(CommandError::new(format!("{service} has no such replica")));
            };
            let has_exited =
                matches!(first.state, ReplicaState::Failed | ReplicaState::CrashLoop | ReplicaState::Completed);
            let is_evicted =
                first.message.as_deref().is_some_and(|message| message.starts_with(ReplicaReport::EVICTED));
            if !self.is_held && (has_exited || is_evicted || first.restarts > 0) {
                self.hold(Some(first.index)).await?;
            } else if let Some(reason) =
                first.message.as_deref().filter(|reason| *reason != shown && started.elapsed().as_secs() > 3)
            {
                output::print_to_stderr(&format!("waiting for {service}/{}: {reason}\n", first.index));
                reason.clone_into(&mut shown);
            }
        }
        Err(CommandError::new(format!("no container of {service} has started"))
            .hint(format!("see `icefield status {service}`")))
    }

    async fn hold(&mut self, index: Option<ReplicaIndex>) -> Result<(), CommandError> {
        output::print_to_stderr(&format!(
            "{} does not run, so a replica is started without its program\n",
            self.service
        ));
        // A signal may interrupt the request after the servers have got it.
        self.is_held = true;
        self.client.call(ControlRollout, [self.service], &RolloutAction::Hold(index)).await?;
        Ok(())
    }

    async fn restore(&self) -> Result<(), CommandError> {
        if let Some(scale) = &self.former_scale {
            self.client.call(ScaleService, [self.service], scale).await?;
        }
        if self.is_held {
            self.client.call(ControlRollout, [self.service], &RolloutAction::Release).await?;
        }
        Ok(())
    }
}
