//! Runs the health checks of replicas.

mod body;
mod exec;
mod failure;
mod grpc;
mod host_listeners;
mod http;
mod target;
mod tls;

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use icefield_runtime::launch::LaunchSpec;
use icefield_spec::{Health, Probe};
use tokio::time::timeout;

use self::failure::CheckFailure;
pub(crate) use self::host_listeners::HostListeners;
pub(crate) use self::target::Target;
pub(crate) use self::tls::verified;
use icefield_agent_core::CheckResult;

/// The target replica of a health check.
#[derive(Debug)]
pub(crate) struct CheckedReplica {
    pub(crate) spec: Arc<LaunchSpec>,
    /// Its secret variables, which are not in its launch spec.
    pub(crate) secrets: Vec<(String, String)>,
    /// The command through which a check runs as a part of the replica. The time limit in milliseconds and the check's own command
    /// follow.
    pub(crate) shim: Vec<OsString>,
    /// The command that runs a program in the replica's sandbox, if it has one.
    pub(crate) enter: Option<Vec<OsString>>,
    /// The node's CA bundle, in PEM format.
    pub(crate) authorities: Arc<Path>,
}

impl CheckedReplica {
    /// Creates a probe target without the fields that only exec checks need.
    pub(crate) const fn new(spec: Arc<LaunchSpec>, authorities: Arc<Path>) -> Self {
        Self { spec, secrets: Vec::new(), shim: Vec::new(), enter: None, authorities }
    }
}

/// Runs a health check and waits for its result, up to its timeout.
pub(crate) async fn run_check(health: &Health, replica: &CheckedReplica) -> CheckResult {
    let not_listening = || {
        CheckResult::Failed(
            "nothing is listening on the port; inside the sandbox, it must listen on 0.0.0.0, on the number in `ports`"
                .into(),
        )
    };
    match check(health, replica).await {
        Ok(()) => CheckResult::Passed,
        // A forwarder accepts each connection, and closes it if nothing listens behind it.
        Err(CheckFailure::Connect { .. } | CheckFailure::Disconnected { .. }) if replica.spec.forwards_ports() => {
            not_listening()
        }
        Err(CheckFailure::Connect { source, .. })
            if source.kind() == std::io::ErrorKind::ConnectionRefused && replica.spec.routed_address().is_some() =>
        {
            not_listening()
        }
        Err(CheckFailure::Connect { target, source }) if source.kind() == std::io::ErrorKind::ConnectionRefused => {
            let failure = match timeout(health.timeout.duration(), Box::pin(target.loopback_listener())).await {
                Ok(Some(listener)) => CheckFailure::LoopbackOnly { target, listener },
                Ok(None) | Err(_) => CheckFailure::Connect { target, source },
            };
            CheckResult::Failed(failure.to_string())
        }
        Err(failure) => CheckResult::Failed(failure.to_string()),
    }
}

async fn check(health: &Health, replica: &CheckedReplica) -> Result<(), CheckFailure> {
    let limit = health.timeout.duration();
    let too_late = |_| CheckFailure::Timeout(health.timeout);
    match &health.probe {
        Probe::Http { path, port, http } => {
            let target = Target::new(&replica.spec, port).await?;
            timeout(limit, http::probe(&target, path, http, &replica.authorities)).await.map_err(too_late)?
        }
        Probe::Grpc { port, service, host, tls } => {
            let target = Target::new(&replica.spec, port).await?;
            let probe_request = grpc::GrpcRequest { service, host: host.as_deref(), tls: *tls };
            timeout(limit, grpc::probe(&target, &probe_request, &replica.authorities)).await.map_err(too_late)?
        }
        Probe::Tcp { port } => {
            let target = Target::new(&replica.spec, port).await?;
            let connection = timeout(limit, target.connect()).await.map_err(too_late)??;
            if replica.spec.forwards_ports() {
                target.check_forwarded(&connection, limit).await?;
            }
            Ok(())
        }
        Probe::Exec { command } => {
            let mut program = replica.spec.program.clone();
            program.environment.extend(replica.secrets.iter().cloned());
            exec::run(command, &program, (&replica.shim, replica.enter.as_deref()), limit).await
        }
    }
}
