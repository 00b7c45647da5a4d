//! Generates `services/<service>.nix`.

use std::fmt::Write;

use icefield_spec::{InvalidReference, Job, Name, Port, Probe, RestartPolicy, Run, ServiceName, Unit};

use super::flake::Inputs;
use super::{header_comment, modules, text};
use crate::EmitError;
use crate::calendar::calendar;
use crate::fleet::{ServiceRevision, endpoint_file};
use crate::limits::{kill_mode, memory_max, restart_interval, stop_timeout};
use crate::package::Package;
use crate::{exec_context, files, network, sandbox, secrets};

pub(super) fn text(cluster: &Name, service: &ServiceRevision<'_>, inputs: &Inputs<'_>) -> Result<String, EmitError> {
    let unit = service.unit;
    let package = match &unit.run {
        Run::Nix { package, closures, .. } => Some(Package::of(service.service, package, closures)?),
        _ => None,
    };
    let mut out = header_comment(cluster);
    head(&mut out, service, package.as_ref());
    out.push_str("  icefield.services.");
    text::attribute(&mut out, &service.key);
    out.push_str(" = {\n");
    let name = service.service.file_name();
    if service.key != name {
        let _ = writeln!(out, "    name = \"{name}\";");
    }
    if let Some(namespace) = service.service.namespace() {
        let _ = writeln!(out, "    namespace = \"{namespace}\";");
    }
    let _ = writeln!(out, "    revision = \"{}\";", service.revision);
    let _ = writeln!(out, "    kind = \"{}\";", unit.run.kind());
    let _ = writeln!(out, "    cpu = {}; # millicores", unit.cpu.millis());
    let _ = writeln!(out, "    memory = {}; # {}", unit.memory.get(), unit.memory);
    if unit.memory_limit.is_some() {
        let _ = writeln!(out, "    memoryMax = \"{}\";", memory_max(unit));
    }
    if let Some(user) = &unit.user {
        let _ = writeln!(out, "    user = \"{user}\";");
    }
    process(&mut out, unit).map_err(|source| EmitError::Reference {
        service: service.service.clone(),
        place: "the working directory".into(),
        source,
    })?;
    let _ = writeln!(out, "    stopTimeout = \"{}\";", stop_timeout(unit.stop_grace));
    if let Some(stop) = unit.stop {
        let _ = writeln!(out, "    killSignal = \"{}\";", stop.signal.name());
        let _ = writeln!(out, "    killMode = \"{}\";", kill_mode(stop));
    }
    restart(&mut out, &unit.restart);
    let mut udp = unit.ports.iter().filter(|(_, port)| matches!(port, Port::Udp(_))).peekable();
    if udp.peek().is_some() {
        list(&mut out, 4, "udpPorts", udp.map(|(name, _)| format!("\"{name}\"")).collect());
    }
    if let Some(package) = package {
        let _ = writeln!(out, "    package = {};", inputs.package(&package));
    }
    sandbox_options(&mut out, service);
    let wrong = |place: &str, source| EmitError::Reference {
        service: service.service.clone(),
        place: place.to_owned(),
        source,
    };
    environment(&mut out, service).map_err(|source| wrong("the environment", source))?;
    command(&mut out, unit.run.command()).map_err(|source| wrong("the command", source))?;
    if !unit.secret_env.is_empty() {
        let _ = writeln!(out, "    secretEnvironment = \"{}\";", secrets::environment_file(service.service));
    }
    file_options(&mut out, service.service, unit);
    let on_node = unit.volumes.iter().filter(|(_, volume)| volume.source.is_host());
    if unit.is_pinned() {
        out.push_str("    volumes = [\n");
        for (volume, _) in on_node {
            let _ = writeln!(out, "      \"{volume}\"");
        }
        out.push_str("    ];\n");
    }
    mounts(&mut out, unit);
    if let Some(job) = service.job {
        job_options(&mut out, job);
    }
    discovery(&mut out, cluster, service);
    out.push_str("  };\n}\n");
    Ok(out)
}

/// Writes the options that only containers and virtual machines have.
fn sandbox_options(out: &mut String, service: &ServiceRevision<'_>) {
    let unit = service.unit;
    match &unit.run {
        Run::Container(container) => {
            out.push_str("    image = ");
            text::string(out, &sandbox::image(container));
            out.push_str(";\n");
            for (volume, path) in sandbox::mounted_volumes(unit) {
                let _ = writeln!(out, "    volumePaths.{} = \"{volume}\";", super::nix_string(path));
            }
        }
        Run::Microvm(machine) => list(out, 4, "guest", module_paths(service, &machine.modules)),
        Run::Nixos(system) => list(out, 4, "guest", module_paths(service, &system.modules)),
        _ => {}
    }
    for (port, number) in network::inner_ports(unit) {
        let _ = writeln!(out, "    innerPorts.\"{port}\" = {number};");
    }
}

/// Writes everything before the service's options: comments, the module's arguments and its imports.
fn head(out: &mut String, service: &ServiceRevision<'_>, package: Option<&Package<'_>>) {
    let unit = service.unit;
    let _ = writeln!(out, "#\n# Settings shared by all replicas of {}.", service.service);
    if let Some(health) = unit.health.as_ref().or(unit.liveness.as_ref()) {
        let kind = match health.probe {
            Probe::Http { .. } => "http",
            Probe::Grpc { .. } => "grpc",
            Probe::Tcp { .. } => "tcp",
            Probe::Exec { .. } => "exec",
        };
        let interval = health.interval;
        let _ = writeln!(
            out,
            "# The health check ({kind}, every {interval}) is run by the Icefield agent; systemd has no equivalent."
        );
    }
    out.push_str(match package {
        Some(Package::Nixpkgs { .. } | Package::Built { .. }) => "{ pkgs, ... }:\n{\n",
        Some(Package::Flake { .. }) => "{ inputs, pkgs, ... }:\n{\n",
        None => "{ ... }:\n{\n",
    });
    match &unit.run {
        Run::Nixos(_) => out.push_str("  imports = [ ../containers.nix ];\n\n"),
        Run::Microvm { .. } => out.push_str("  imports = [ ../microvm.nix ];\n\n"),
        _ => {}
    }
}

/// Writes the execution settings of the process, except its user.
fn process(out: &mut String, unit: &Unit) -> Result<(), InvalidReference> {
    let settings = exec_context::settings(unit);
    if !settings.is_empty() {
        out.push_str("    process = {\n");
        for (name, value) in settings {
            let _ = writeln!(out, "      {name} = \"{value}\";");
        }
        out.push_str("    };\n");
    }
    let quoted = |text: String| super::nix_string(&text);
    let (list_name, items) = match unit.run {
        Run::Container { .. } => ("podmanOptions", exec_context::podman_options(unit)),
        _ => ("capabilities", exec_context::declared_capabilities(unit).collect()),
    };
    if !items.is_empty() {
        list(out, 4, list_name, items.into_iter().map(quoted).collect());
    }
    if let Some(workdir) = &unit.process.workdir {
        out.push_str("    workdir = ");
        text::function_of_env(out, [workdir.as_str()])?;
        text::template(out, workdir)?;
        out.push_str(";\n");
    }
    Ok(())
}

/// Writes the restart policy, unless it is the default.
fn restart(out: &mut String, policy: &RestartPolicy) {
    if policy.is_default() {
        return;
    }
    out.push_str("    restart = {\n");
    let _ = writeln!(out, "      pause = \"{}\";\n      maxPause = \"{}\";", policy.backoff, policy.max_backoff);
    if policy.only_on_failure {
        out.push_str("      condition = \"on-failure\";\n");
    }
    if let Some(attempts) = policy.attempts {
        let interval = restart_interval(policy, attempts);
        let _ = writeln!(out, "      attempts = {attempts};\n      interval = \"{interval}\";");
    }
    out.push_str("    };\n");
}

/// Writes the unit's dependencies and their service discovery environment variables.
fn discovery(out: &mut String, cluster: &Name, service: &ServiceRevision<'_>) {
    let unit = service.unit;
    if unit.uses.is_empty() {
        return;
    }
    out.push_str("    uses = {\n");
    for used in &unit.uses {
        out.push_str("      ");
        let file = endpoint_file(service.service, used);
        text::attribute(out, file.trim_end_matches(".json"));
        let _ = writeln!(out, " = ../endpoints/{file};");
    }
    out.push_str("    };\n    discoveryEnvironment = {\n");
    for (variable, value) in service.wired.discovery_variables(cluster.as_str(), &service.uses) {
        out.push_str("      ");
        text::attribute(out, &variable);
        out.push_str(" = ");
        text::string(out, &value);
        out.push_str(";\n");
    }
    out.push_str("    };\n");
}

/// Writes the sources of secret files, and the permission bits of other files.
fn file_options(out: &mut String, service: &ServiceName, unit: &Unit) {
    let secret: Vec<_> = files::secret_files(service, unit).collect();
    let modes: Vec<_> = files::special_modes(unit).map(|(path, mode)| (path, mode.to_string())).collect();
    for (option, entries) in [("secretFiles", secret), ("fileModes", modes)] {
        if entries.is_empty() {
            continue;
        }
        let _ = writeln!(out, "    {option} = {{");
        for (path, value) in entries {
            let _ = writeln!(out, "      \"{path}\" = \"{value}\";");
        }
        out.push_str("    };\n");
    }
}

/// Writes the volumes that must be mounted because they are not directories on the node.
fn mounts(out: &mut String, unit: &Unit) {
    let mut elsewhere = unit.volumes.iter().filter(|(_, volume)| !volume.source.is_host()).peekable();
    if elsewhere.peek().is_none() {
        return;
    }
    out.push_str("    mounts = {\n");
    for (name, volume) in elsewhere {
        out.push_str("      ");
        text::attribute(out, name.as_str());
        out.push_str(" = {\n        what = ");
        text::string(out, &volume.source.device());
        out.push_str(";\n        type = ");
        text::string(out, volume.source.filesystem());
        out.push_str(";\n        options = ");
        text::string(out, &volume.source.options());
        out.push_str(";\n      };\n");
    }
    out.push_str("    };\n");
}

/// Writes the options that make the service a job.
fn job_options(out: &mut String, job: &Job) {
    out.push_str("    job = {\n");
    let _ = writeln!(out, "      retries = {};", job.retries);
    let _ = writeln!(out, "      pause = \"{}\";", job.backoff);
    let _ = writeln!(out, "      deadline = \"{}\";", job.deadline);
    if let Some(times) = job.schedule.as_ref().and_then(calendar) {
        out.push_str("      calendar = [\n");
        for time in times {
            out.push_str("        ");
            text::string(out, &time);
            out.push('\n');
        }
        out.push_str("      ];\n");
    }
    out.push_str("    };\n");
}

fn module_paths(service: &ServiceRevision<'_>, modules: &[icefield_spec::NixModule]) -> Vec<String> {
    modules::file_names(modules).into_iter().map(|file| format!("./{}/{file}", service.key)).collect()
}

fn list(out: &mut String, indent: usize, name: &str, items: Vec<String>) {
    let _ = writeln!(out, "{:indent$}{name} = [", "");
    for item in items {
        let _ = writeln!(out, "{:indent$}  {item}", "");
    }
    let _ = writeln!(out, "{:indent$}];", "");
}

fn environment(out: &mut String, service: &ServiceRevision<'_>) -> Result<(), InvalidReference> {
    let env = &service.unit.env;
    if env.is_empty() {
        return Ok(());
    }
    out.push_str("    environment = ");
    text::function_of_env(out, env.values().map(String::as_str))?;
    out.push_str("{\n");
    for (name, value) in env {
        out.push_str("      ");
        text::attribute(out, name);
        out.push_str(" = ");
        text::template(out, value)?;
        out.push_str(";\n");
    }
    out.push_str("    };\n");
    Ok(())
}

fn command(out: &mut String, command: &[String]) -> Result<(), InvalidReference> {
    if command.is_empty() {
        return Ok(());
    }
    out.push_str("    command = ");
    text::function_of_env(out, command.iter().map(String::as_str))?;
    out.push_str("[\n");
    for argument in command {
        out.push_str("      ");
        text::template(out, argument)?;
        out.push('\n');
    }
    out.push_str("    ];\n");
    Ok(())
}
