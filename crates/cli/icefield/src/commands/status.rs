use std::collections::BTreeSet;

use clap::Args;
use icefield_api::{Severity, Silence};
use icefield_command::{CommandError, exit_code};
use icefield_spec::Name;

use crate::args::{ClusterArgs, JsonArgs, StaleArgs};
use crate::commands::naming::{full_name, service_or_replica};
use crate::platform::{Delegation, OnArgs, Task};
use crate::{connect, output, render};

/// Shows the status of services, replicas and nodes
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show only this service, with the nodes that it runs on
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// Redraw after every change, until Ctrl-C. With --json, print one line per change
    #[arg(short, long, conflicts_with_all = ["service", "on"])]
    watch: bool,
    /// Exit with 3 if there is a condition, or with `--check=page` one of that severity
    #[arg(long, value_name = "SEVERITY", num_args = 0..=1, require_equals = true, default_missing_value = "ticket",
        value_parser = ["ticket", "page"], conflicts_with_all = ["watch", "on"])]
    check: Option<String>,
    #[command(flatten)]
    json: JsonArgs,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    on: OnArgs,
}

/// Returns the task of showing the services of another platform, or one of them, if `--on` names a platform.
pub(crate) fn on_platform<'a>(
    on: &'a OnArgs,
    service: Option<&str>,
    json: JsonArgs,
) -> Result<Delegation<'a>, CommandError> {
    let Some(platform) = on.on else { return Ok(None) };
    let service = service.map(service_or_replica).transpose()?.map(|(service, _)| service);
    Ok(Some((platform, Task::Status { on, service, json: json.json })))
}

impl StatusArgs {
    pub(crate) fn delegation(&self) -> Result<Delegation<'_>, CommandError> {
        on_platform(&self.on, self.service.as_deref(), self.json)
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &StatusArgs) -> Result<u8, CommandError> {
    if arguments.watch {
        return super::watch::run(cluster, arguments.json, arguments.stale);
    }
    let client = connect::require_for_read(cluster, arguments.stale)?;
    let runtime = connect::runtime()?;
    let mut status = runtime.block_on(client.status(None, connect::NO_WAIT))?;
    if let Some(written) = &arguments.service {
        let service = runtime.block_on(full_name(&client, &service_or_replica(written)?.0))?;
        if !status.services.iter().any(|known| known.name == service) {
            return Err(unknown_service(written, status.services.iter().map(|known| known.name.as_str())));
        }
        status.services.retain(|known| known.name == service);
        // Other nodes, jobs and bases would only hide what was asked for.
        let replicas = status.services.iter().flat_map(|service| &service.replicas);
        let own: BTreeSet<Name> = replicas.filter_map(|replica| replica.node.clone()).collect();
        status.nodes.retain(|node| own.contains(&node.name));
        let volumes = format!("volume/{service}");
        status
            .conditions
            .retain(|condition| condition.is_about("service", service.as_str()) || condition.is_within(&volumes));
        status.backups.retain(|volume| !volume.owner.shared && volume.owner.service == service);
        status.standbys.retain(|standby| !standby.owner.shared && standby.owner.service == service);
        status.jobs.clear();
        status.bases.clear();
    }
    let least = arguments.check.as_deref().map(|name| if name == "page" { Severity::Page } else { Severity::Ticket });
    let fails = least.is_some_and(|least| status.conditions.iter().any(|condition| condition.severity >= least));
    let code = if fails { exit_code::FAILED } else { 0 };
    if arguments.json.json {
        output::json(&status)?;
        return Ok(code);
    }
    if arguments.service.is_some() {
        output::print(&render::service(&status))?;
    } else {
        output::print(&render::status(&status, usize::MAX))?;
    }
    // Without a leader, a second request would wait for one again.
    if status.stale.is_none() {
        let mut routes = runtime.block_on(client.routes())?.routes;
        let shown: BTreeSet<_> = status.services.iter().map(|service| &service.name).collect();
        routes.retain(|route| route.url.is_some() && shown.contains(&route.service));
        output::print(&render::urls(&routes))?;
    }
    for Silence { subject, until } in &status.silences {
        let scope = subject.as_ref().map_or_else(|| "all alerts".into(), |subject| format!("alerts about {subject}"));
        output::line(&format!("{scope} are silenced until {}", render::time(*until, "%Y-%m-%d %H:%M")))?;
    }
    connect::warn_if_stale(status.stale.as_ref());
    Ok(code)
}

/// Returns the error for a service that the cluster does not have. It suggests one that exists.
pub fn unknown_service<'a>(name: &str, known: impl Iterator<Item = &'a str> + Clone) -> CommandError {
    let error = CommandError::new(format!("service {name:?} not found"));
    if known.clone().next().is_none() {
        return error.hint("the cluster has no services; deploy some with `icefield apply FILE`");
    }
    let is_inside = |known: &&str| known.split_once('/').is_some_and(|(namespace, _)| namespace == name);
    let inside: Vec<&str> = known.clone().filter(is_inside).collect();
    if !inside.is_empty() {
        return error.hint(format!("{name} is an application; name one of its services: {}", inside.join(", ")));
    }
    match icefield_spec::nearest(name, known.clone()) {
        Some(near) => error.hint(format!("did you mean {near}?")),
        None => error.hint(format!("available services: {}", known.collect::<Vec<_>>().join(", "))),
    }
}
