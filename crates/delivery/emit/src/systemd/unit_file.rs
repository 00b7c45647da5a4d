//! Generator of `icefield-<service>@<index>.service`, and of the `.container` that a replica in a container has instead.

use std::fmt::Write;

use icefield_plan::NodeConfig;
use icefield_spec::{ReplicaIndex, Run, Unit, credential_name};

use super::command::{PodmanRun, Start};
use super::{command, job_unit, quadlet, restart, word};
use crate::EmitError;
use crate::fleet::ServiceRevision;
use crate::limits::{cpu_weight, kill_mode, stop_timeout};
use crate::replica::Replica;
use crate::{files, secrets, exec_context, volumes};

/// Returns true if a replica's file is a quadlet. Podman 4.4 has none that runs to its end, so jobs are plain units.
pub(super) const fn is_quadlet(service: &ServiceRevision<'_>) -> bool {
    matches!(service.unit.run, Run::Container { .. }) && service.job.is_none()
}

pub(super) fn text(
    plan: &NodeConfig,
    service: &ServiceRevision<'_>,
    index: ReplicaIndex,
    replica: &Replica<'_>,
) -> Result<String, EmitError> {
    let ServiceRevision { service: name, revision, unit, .. } = *service;
    let mut variables = replica.variables()?;
    let start = command::start(name, index, unit, &plan.system, &variables)?;
    let is_container = matches!(unit.run, Run::Container { .. });
    if is_container {
        variables.clear();
    }
    if let Run::Nix { closures, .. } = &unit.run {
        let path = closures
            .get(&plan.system)
            .map_or_else(|| command::NIX_PATH.to_owned(), |closure| format!("{closure}/bin:{}", command::NIX_PATH));
        variables.entry("PATH".into()).or_insert(path);
    }

    let mut out = String::with_capacity(1024);
    let _ = writeln!(out, "# Made by Icefield from the cluster \"{}\"; edits are lost.", plan.cluster);
    if let Some(health) = unit.health.as_ref().or(unit.liveness.as_ref()) {
        let interval = health.interval;
        let _ = writeln!(out, "# The health check (every {interval}) is run by the Icefield agent; systemd has no equivalent.");
    }
    let mounts: Vec<String> = volumes::mounted(name, index, unit).map(|(directory, _)| directory).collect();
    match service.job {
        Some(job) => job_unit::head(&mut out, name, revision, job),
        None => {
            let _ = write!(out, "\n[Unit]\nDescription=Replica {index} of {name}\n");
            out.push_str("Wants=network-online.target\nAfter=network-online.target\n");
            restart::limit(&mut out, &unit.restart);
        }
    }
    if !mounts.is_empty() {
        let _ = writeln!(out, "RequiresMountsFor={}", mounts.join(" "));
    }
    commands(&mut out, service, index, &start);
    for (name, value) in &variables {
        out.push_str("Environment=");
        word::assignment(&mut out, name, value);
        out.push('\n');
    }
    if let Some(user) = unit.user.as_ref()
        && !is_container
    {
        let _ = writeln!(out, "User={user}");
        if !user.is_root() {
            out.push_str("NoNewPrivileges=yes\n");
        }
    }
    process(&mut out, service, index, replica)?;
    if !unit.secret_env.is_empty() && !is_container {
        let _ = writeln!(out, "EnvironmentFile={}", secrets::environment_file(name));
    }
    for (path, source) in files::secret_files(name, unit) {
        let _ = writeln!(out, "LoadCredential={}:{source}", credential_name(path));
    }
    if unit.is_pinned() {
        let directories: Vec<String> = volumes::state_directories(name, index, unit).collect();
        let _ = writeln!(out, "StateDirectory={}\nStateDirectoryMode=0700", directories.join(" "));
    }
    match service.job {
        Some(job) => job_unit::restart(&mut out, name, revision, job),
        None => restart::pause(&mut out, &unit.restart),
    }
    end(&mut out, unit, is_container);
    let _ = writeln!(out, "CPUWeight={}", cpu_weight(unit.cpu));
    let _ = writeln!(out, "MemoryMax={}", unit.memory.get());
    if service.job.is_none_or(|job| job.schedule.is_none()) {
        out.push_str("\n[Install]\nWantedBy=multi-user.target\n");
    }
    Ok(out)
}

/// Begins the section `[Service]`, and writes all that starts the replica.
fn commands(out: &mut String, service: &ServiceRevision<'_>, index: ReplicaIndex, start: &Start) {
    let ServiceRevision { service: name, unit, .. } = *service;
    match start {
        Start::Container(run) if is_quadlet(service) => {
            quadlet::section(out, run);
            // The first start pulls the image.
            out.push_str("\n[Service]\nTimeoutStartSec=infinity\n");
        }
        _ if service.job.is_some() => out.push_str("\n[Service]\nType=oneshot\n"),
        _ => out.push_str("\n[Service]\nType=exec\n"),
    }
    for (path, mode) in files::special_modes(unit) {
        let path = format!("{}/{}", files::directory(name, index), path.trim_start_matches('/'));
        // The `+` runs these commands as root, whichever user the service has.
        if let Some(user) = &unit.user {
            let _ = writeln!(out, "ExecStartPre=+/usr/bin/env chown {user} {path}");
        }
        let _ = writeln!(out, "ExecStartPre=+/usr/bin/env chmod {mode} {path}");
    }
    match start {
        Start::Container(_) if is_quadlet(service) => {}
        Start::Container(run) => container(out, run),
        Start::Program(argv) => {
            out.push_str("ExecStart=");
            word::arguments(out, argv);
        }
    }
}

/// Writes the commands that run a container in the unit's cgroup, so that the unit's limits apply to it.
fn container(out: &mut String, run: &PodmanRun) {
    let name = &run.name;
    let _ = write!(out, "ExecStart=/usr/bin/env podman run --name={name} --replace --rm --cgroups=split ");
    word::arguments(out, &[&run.options[..], std::slice::from_ref(&run.image), &run.command].concat());
    let _ = writeln!(out, "ExecStopPost=-/usr/bin/env podman rm --force --ignore {name}");
    // podman forwards the signal to the container. After the stop timeout, the rest of the cgroup is killed.
    out.push_str("Delegate=yes\nKillMode=mixed\n");
}

/// Writes the surroundings of the replica's process, besides its user.
fn process(
    out: &mut String,
    service: &ServiceRevision<'_>,
    index: ReplicaIndex,
    replica: &Replica<'_>,
) -> Result<(), EmitError> {
    let unit = service.unit;
    let is_container = matches!(unit.run, Run::Container { .. });
    if let Some(kept) = exec_context::capabilities(unit, replica.has_low_ports())
        && !is_container
    {
        let _ = writeln!(out, "CapabilityBoundingSet={kept}\nAmbientCapabilities={kept}");
    }
    for (setting, value) in exec_context::settings(unit) {
        let _ = writeln!(out, "{setting}={value}");
    }
    if is_container {
        return Ok(());
    }
    if let Some(workdir) = command::workdir(service.service, unit, &replica.variables()?)? {
        let _ = writeln!(out, "WorkingDirectory={}", word::unquoted(&workdir));
    }
    if unit.process.read_only_root {
        // systemd leaves the directories of StateDirectory= writable by itself.
        for (directory, _) in volumes::mounted(service.service, index, unit) {
            let _ = writeln!(out, "ReadWritePaths={directory}");
        }
    }
    Ok(())
}

/// Writes the settings that say how the replica ends.
fn end(out: &mut String, unit: &Unit, is_container: bool) {
    if let Some(stop) = unit.stop {
        let _ = writeln!(out, "KillSignal={}", stop.signal.name());
        // A container has its own mode.
        if !is_container {
            let _ = writeln!(out, "KillMode={}", kill_mode(stop));
        }
    }
    let _ = writeln!(out, "TimeoutStopSec={}", stop_timeout(unit.stop_grace));
}
