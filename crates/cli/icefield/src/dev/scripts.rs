use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use icefield_api::{RolloutAction, RolloutState, ServiceStatus};
use icefield_client::{Client, ClientError};
use icefield_command::paint::style;
use icefield_dev_cluster::WatchedFiles;
use icefield_spec::{ServiceName, Spec};
use tokio::sync::mpsc;

use crate::commands::service::restart::restart_failure;
use crate::unshipped::Unshipped;

/// The files that services run straight from the project's directory. They are in no revision, so a change needs a restart.
#[derive(Debug, Default)]
pub(super) struct Scripts(BTreeMap<ServiceName, WatchedFiles>);

impl Scripts {
    /// Watches the scripts of `spec` instead of the earlier ones.
    pub(super) fn follow(&mut self, spec: &Spec, directory: &Path) {
        let mut earlier = std::mem::take(&mut self.0);
        for Unshipped { name, paths } in Unshipped::find(spec, directory) {
            // A command also names the files that it writes, and a restart for each write would never end.
            let scripts = paths.iter().map(|path| directory.join(path)).filter(|path| is_script(path));
            if spec.services.contains_key(&name) {
                let mut watched = earlier.remove(&name).unwrap_or_else(|| WatchedFiles::new([]));
                watched.follow(scripts);
                self.0.insert(name, watched);
            }
        }
    }

    /// Returns the services whose scripts have changed since the last call.
    pub(super) fn changed(&mut self) -> Vec<ServiceName> {
        self.0.iter_mut().filter_map(|(name, files)| files.have_changed().then(|| name.clone())).collect()
    }
}

/// Restarts a service whose script has changed, and sends a line with the outcome.
pub(super) async fn restart(client: Client, service: ServiceName, outcomes: mpsc::UnboundedSender<String>) {
    let failure = async {
        // The replicas that an earlier rollout has replaced already have the script from before.
        wait_for_rollout(&client, &service).await?;
        let started = match client.rollout(&service, RolloutAction::Restart).await {
            Ok(started) => started,
            // The script was broken when its rollout began.
            Err(error) => client.rollout(&service, RolloutAction::Retry).await.or(Err(error))?,
        };
        wait_for_rollout(&client, &service).await?;
        restart_failure(&client, &service, started.rollout.since).await
    };
    // Without a receiver, the cluster is stopping.
    let _ = outcomes.send(match failure.await {
        Ok(None) => format!("{} {service} is restarted", style("✓").green()),
        Ok(Some(reason)) => format!("{} {service}: {reason}", style("✗").red()),
        Err(error) => format!("{} cannot restart {service}: {error}", style("!").yellow()),
    });
}

async fn wait_for_rollout(client: &Client, service: &ServiceName) -> Result<(), ClientError> {
    let is_busy = |found: &ServiceStatus| {
        let rollout = found.rollout.as_ref().filter(|_| found.name == *service);
        rollout.is_some_and(|rollout| matches!(rollout.state, RolloutState::Progressing | RolloutState::RollingBack))
    };
    let mut status = client.status(None, Duration::ZERO).await?;
    while status.services.iter().any(is_busy) {
        status = client.status(Some(status.index), Duration::from_secs(10)).await?;
    }
    Ok(())
}

fn is_script(path: &Path) -> bool {
    const EXTENSIONS: [&str; 11] = ["cjs", "jar", "js", "lua", "mjs", "php", "pl", "py", "rb", "sh", "ts"];
    let has_extension = |known: &str| path.extension().is_some_and(|extension| extension == known);
    EXTENSIONS.into_iter().any(has_extension) || crate::addon::is_executable(path)
}
