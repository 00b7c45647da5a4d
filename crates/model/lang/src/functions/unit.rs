//! The parameters of both service() and job() that describe the program to run.

use std::collections::BTreeMap;

use icefield_spec::{
    Autosize, BindMount, Bytes, Container, Cpu, Health, Image, MemoryLimit, Name, NixosContainer, Port,
    ProcessSettings, RestartPolicy, Run, Stop, SystemUser, Unit,
};

use super::auto;
use super::file::files;
use super::port::port;
use super::process::process;
use super::resource::resources;
use super::restart::restart;
use super::run::{format_list, words};
use super::secret::{SecretEntries, env_entries};
use super::volume::{VolumeSettings, Volumes, volumes};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{ParameterDoc, optional};

pub(super) const USER: ParameterDoc = optional(
    "user",
    "\"postgres\"",
    "None",
    "The host user to run as, by name or UID. The node's agent must allow it (--allow-user). By default, each service has a \
     dedicated user on each node.",
);
pub(super) const PROCESS: ParameterDoc = optional(
    "process",
    "process(umask = \"077\")",
    "None",
    "Groups, rlimits and other execution settings, from process().",
);
pub(super) const CPU: ParameterDoc = optional(
    "cpu",
    "\"500m\"",
    "\"100m\"",
    "CPU reserved for each replica or run: cores, \"500m\", or for a service auto().",
);
pub(super) const MEMORY: ParameterDoc = optional(
    "memory",
    "\"256MiB\"",
    "None",
    "Memory reserved for each replica or run, and its limit. Without it, 64MiB are reserved and there is no limit; VMs, and replicas under a \
     memory quota, get 256MiB. For a service also auto().",
);
pub(super) const MEMORY_LIMIT: ParameterDoc = optional(
    "memory_limit",
    "\"2GiB\"",
    "None",
    "A limit above memory, or \"unlimited\". If a node runs out of memory, replicas that use more than they reserve are killed first.",
);
pub(super) const RESOURCES: ParameterDoc =
    optional("resources", "{\"gpu\": 1}", "{}", "Extended resources requested by each replica or run.");
pub(super) const VOLUMES: ParameterDoc = optional(
    "volumes",
    "{\"data\": \"10GiB\"}",
    "{}",
    "Persistent volumes by name: nfs(), rbd(), or a local volume() or size, which pins the replica to its node. Each replica has \
     its own volumes unless they are shared; all runs of a job use the same ones.",
);
pub(super) const PORTS: ParameterDoc = optional(
    "ports",
    "{\"http\": dynamic()}",
    "{}",
    "The ports to listen on, by name: dynamic(), or a number. A container or virtual machine has them at its own address. \
     Service discovery lists the ports of services, but not those of jobs.",
);
pub(super) const ENV: ParameterDoc = optional(
    "env",
    "{\"KEY\": \"value\"}",
    "{}",
    "Environment variables: secret(), strings, which may refer to variables like $PORT_HTTP, or a list of both to concatenate.",
);
pub(super) const ENV_SECRETS: ParameterDoc = optional(
    "env_secrets",
    "True",
    "False",
    "True to give a container each secret of its namespace that is named like a variable, such as DATABASE_URL. env takes precedence.",
);
pub(super) const FILES: ParameterDoc = optional(
    "files",
    "[file(\"app.toml\", content = \"…\")]",
    "[]",
    "Config files for each replica or run, from file().",
);
pub(super) const USES: ParameterDoc = optional(
    "uses",
    "[\"db\"]",
    "[]",
    "The services that this workload connects to. They are discoverable through endpoint files, $DB_HOST and, for fixed ports, \
     $DB_PORT_HTTP.",
);
pub(super) const STOP: ParameterDoc =
    optional("stop", "signal(\"QUIT\")", "None", "The stop signal. By default, all processes receive SIGTERM.");
pub(super) const STOP_GRACE: ParameterDoc =
    optional("stop_grace", "\"10s\"", "\"10s\"", "The termination grace period between the stop signal and SIGKILL.");

/// Reads the unit from the arguments of a service or a job, and the settings of its volumes. Parameters that one of these functions lacks
/// get their defaults.
pub(super) fn unit(call: &mut Call<'_, '_>) -> (Unit, VolumeSettings) {
    // A harmless command replaces a missing or invalid one, so that the other arguments can be checked.
    let nothing = Run::Exec { command: vec!["true".into()] };
    let run = match call.field_or("run", nothing, run) {
        Run::Nix { package, command, .. } if call.session.team.is_some_and(|team| !team.may_run_host_processes()) => {
            Run::Container(Box::new(Container { command, init: true, ..Container::new(Image::Nix { nix: package }) }))
        }
        other => other,
    };
    // Hardly any program fits into the default reservation, so that is no limit. A VM needs one, and a quota counts on it.
    let has_quota = call.session.team.and_then(|team| team.quota()).is_some_and(|quota| quota.memory.is_some());
    let needs_limit = has_quota || run.vm().is_some();
    let is_unlimited = !needs_limit && !call.has("memory");
    let (memory, stop_grace) = match &run {
        Run::Microvm(machine) if machine.persistent => {
            (NixosContainer::DEFAULT_MEMORY, NixosContainer::DEFAULT_STOP_GRACE)
        }
        Run::Nixos(_) => (NixosContainer::DEFAULT_MEMORY, NixosContainer::DEFAULT_STOP_GRACE),
        _ if needs_limit => (Bytes::new(256 << 20), Unit::default_stop_grace()),
        _ => (Bytes::new(64 << 20), Unit::default_stop_grace()),
    };
    let (cpu, memory, autosize) = size(call, memory);
    let (texts, secret_env) = call.field_or("env", SecretEntries::default(), env_entries);
    let Volumes { mut volumes, mut settings } = call.field_or("volumes", Volumes::default(), volumes);
    if matches!(&run, Run::Nixos(system) if !system.ephemeral)
        || matches!(&run, Run::Microvm(machine) if machine.persistent)
    {
        volumes.entry(Name::new(NixosContainer::STATE_VOLUME).expect("it is a valid name")).or_default();
    }
    let unit = Unit {
        autosize,
        memory_limit: call.field("memory_limit", memory_limit).or(is_unlimited.then_some(MemoryLimit::Unlimited)),
        user: call.field("user", user),
        process: call.field_or("process", ProcessSettings::default(), process),
        resources: call.field_or("resources", BTreeMap::new(), resources),
        volumes,
        ports: call.field_or("ports", BTreeMap::new(), ports),
        public: call.field_or("public", Vec::new(), |arg| arg.items(|item| item.name())).into_iter().collect(),
        env: texts,
        secret_env,
        env_secrets: call.field_or("env_secrets", false, |arg| arg.flag()),
        files: call.field_or("files", BTreeMap::new(), files),
        uses: call.field_or("uses", Vec::new(), |arg| arg.items(|item| item.service_name().map(Into::into))),
        health: call.field("health", health),
        liveness: call.field("liveness", health),
        active: call.field("active", health),
        store: call.field("store", super::volume::store),
        singleton: call.field_or("singleton", false, |arg| arg.flag()),
        restart: call.field_or("restart", RestartPolicy::default(), restart),
        drain: call.field_or("drain", Unit::default_drain(), |arg| arg.millis()),
        stop: call.field("stop", stop),
        stop_grace: call.field_or("stop_grace", stop_grace, |arg| arg.millis()),
        ..Unit::new(run, cpu, memory)
    };
    for key in unit.binds().filter(|bind| !bind.read_only).map(BindMount::volume_key) {
        if let Some(backup) = call.session.declarations.borrow().bind_backups.get(&key) {
            settings.backups.insert(key, backup.as_deref().cloned());
        }
    }
    (unit, settings)
}

/// Reads the CPU and the memory, each of which is an amount or `auto()`.
fn size(call: &mut Call<'_, '_>, default_memory: Bytes) -> (Cpu, Bytes, Option<Autosize>) {
    let mut days = Vec::new();
    let (cpu, of_cpu) = call.field_or("cpu", (Cpu::from_millis(100), None), |arg| match arg.is_component() {
        true => auto::amount(arg, auto::CPU).inspect(|auto| days.push(auto.2)).map(|auto| (auto.0, Some(auto.1))),
        false => Some((arg.cpu()?, None)),
    });
    let (memory, of_memory) = call.field_or("memory", (default_memory, None), |arg| match arg.is_component() {
        true => auto::amount(arg, auto::MEMORY).inspect(|auto| days.push(auto.2)).map(|auto| (auto.0, Some(auto.1))),
        false => Some((arg.bytes()?, None)),
    });
    (cpu, memory, days.into_iter().min().map(|day| Autosize { cpu: of_cpu, memory: of_memory, day }))
}

fn memory_limit(arg: &Arg<'_, '_>) -> Option<MemoryLimit> {
    if arg.value().unpack_str() == Some("unlimited") {
        return Some(MemoryLimit::Unlimited);
    }
    arg.bytes().map(MemoryLimit::AtMost)
}

fn run(arg: &Arg<'_, '_>) -> Option<Run> {
    if let Some(words) = words(arg.value()) {
        let message = "\"run\" must be a call to exec(), nix(), nixos(), container() or microvm()";
        return arg.reject(message, format!("write exec({})", format_list(&words)));
    }
    arg.component("a call to exec(), nix(), nixos(), container() or microvm()", |component| match component {
        Component::Run(run) => Some(run),
        _ => None,
    })
}

fn user(arg: &Arg<'_, '_>) -> Option<SystemUser> {
    let text = if arg.value().get_type() == "int" { arg.value().to_str() } else { arg.text()? };
    match SystemUser::new(&text) {
        Ok(user) => Some(user),
        Err(error) => arg.reject(error.to_string(), "use a user name from /etc/passwd, or a UID".to_owned()),
    }
}

fn ports(arg: &Arg<'_, '_>) -> Option<BTreeMap<Name, Port>> {
    if arg.is_list() {
        let help = "write ports = {\"http\": dynamic()}, or a number; Compose's \"8080:80\" is ports = {\"http\": 80} with container(publish = {\"http\": 8080})";
        return arg.reject("ports is a dict, which gives each port a name", help.to_owned());
    }
    let entries = arg.entries(|key, value| {
        let name = value.key(key).as_name(key);
        name.zip(port(value))
    })?;
    Some(entries.into_iter().map(|(_, entry)| entry).collect())
}

fn stop(arg: &Arg<'_, '_>) -> Option<Stop> {
    arg.component("a call to signal()", |component| match component {
        Component::Signal(signal, to) => Some(Stop { signal, to: to.unwrap_or_default() }),
        _ => None,
    })
}

pub(super) fn health(arg: &Arg<'_, '_>) -> Option<Health> {
    arg.component("a call to http(), grpc(), tcp() or command()", |component| match component {
        Component::Health(health) => Some(health),
        _ => None,
    })
}
