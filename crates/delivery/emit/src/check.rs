use std::collections::BTreeSet;

use icefield_plan::NodeConfig;
use icefield_spec::{InvalidReference, Piece, Run, ServiceName, Unit, Volume, expand, is_shell_name, pieces};

use crate::{EmitError, sandbox};

const PROCESS: &str = "the environment or command line of a process";
const SYSTEMD: &str = "the environment of a systemd unit";

/// Rejects what no target can express: references to unknown variables, characters that cannot be passed to a process, and missing
/// commands. Spec validation catches most of these, but a node config may come from anywhere.
pub(crate) fn unit(service: &ServiceName, unit: &Unit) -> Result<(), EmitError> {
    let mut known: BTreeSet<String> =
        unit.builtin_variables().into_iter().chain(unit.discovery_variable_names()).collect();
    // Containers get their variables as arguments. All others get them from systemd.
    let in_systemd = matches!(unit.run, Run::Exec { .. } | Run::Nix { .. } | Run::Nixos(_) | Run::Microvm { .. });
    for (variable, value) in &unit.env {
        let place = || format!("variable {variable}");
        text(service, value, &known, &place)?;
        if let Some(character) = value.chars().find(|c| in_systemd && is_invalid_in_systemd(*c)) {
            return Err(EmitError::Character {
                place: format!("{} of service {service}", place()),
                character,
                holder: SYSTEMD,
            });
        }
    }
    if in_systemd && !unit.env.keys().chain(unit.secret_env.keys()).all(|name| is_shell_name(name)) {
        reject_agent_only_setting(service, Some("a variable name that systemd does not accept"))?;
    }
    if unit.ports.keys().filter_map(|port| unit.published(port)).any(|publish| publish.loopback) {
        reject_agent_only_setting(service, Some("a port that is published on loopback"))?;
    }
    reject_agent_only_setting(service, unit.has_optional_secrets().then_some("an optional secret, or env_secrets"))?;
    reject_agent_only_setting(service, unit.active.as_ref().map(|_| "the check `active`"))?;
    known.extend(unit.env.keys().cloned());
    for (at, argument) in unit.run.command().iter().enumerate() {
        text(service, argument, &known, &|| if at == 0 { "the executable".into() } else { format!("argument {at}") })?;
    }
    if let Some(workdir) = &unit.process.workdir {
        text(service, workdir, &known, &|| "the working directory".into())?;
        let is_absolute = match pieces(workdir).unwrap_or_default().first() {
            Some(Piece::Text(text)) => text.starts_with('/'),
            Some(Piece::Variable(name)) => name.starts_with("VOLUME_") || unit.env.contains_key(*name),
            None => false,
        };
        if !is_absolute {
            return Err(EmitError::Workdir { service: service.clone(), workdir: workdir.clone() });
        }
        // All other variables are Icefield's own, and hold only names, numbers and addresses.
        let expanded = expand(workdir, &|name| Some(unit.env.get(name).cloned().unwrap_or_default()));
        unquoted(service, "the working directory", &expanded.unwrap_or_default())?;
    }
    reject_agent_only_setting(service, unit.shared_volumes().next().map(|_| "a shared volume"))?;
    for (key, Volume { source, .. }) in &unit.volumes {
        let settings = [source.device(), source.filesystem().to_owned(), source.options()];
        unquoted(service, &format!("the volume {key}"), &settings.concat())?;
    }
    match &unit.run {
        Run::Exec { command } | Run::Nix { command, .. } => {
            let program = command.first().ok_or_else(|| EmitError::NoCommand { service: service.clone() })?;
            program_name(service, program)
        }
        Run::Gateway {} | Run::Mesh {} => Err(EmitError::Gateway { service: service.clone() }),
        Run::Package { .. } => Err(EmitError::PackageRequiresAgent { service: service.clone() }),
        Run::Container(container) => {
            reject_agent_only_setting(service, sandbox::unsupported_container_setting(unit, container))?;
            match sandbox::image(container).chars().find(|c| c.is_control() || c.is_whitespace()) {
                Some(character) => Err(EmitError::Character {
                    place: format!("the image of service {service}"),
                    character,
                    holder: "the name of an image",
                }),
                None => Ok(()),
            }
        }
        Run::Microvm(machine) => reject_agent_only_setting(service, sandbox::unsupported_microvm_setting(machine)),
        Run::Nixos(_) => Ok(()),
    }
}

/// Checks the value of a systemd setting that has no quoting, in the units of both targets. A line break would begin another
/// setting, and a backslash could swallow the next one.
fn unquoted(service: &ServiceName, place: &str, value: &str) -> Result<(), EmitError> {
    match value.chars().find(|character| character.is_control() || *character == '\\') {
        Some(character) => Err(EmitError::Character {
            place: format!("{place} of service {service}"),
            character,
            holder: "a setting of a systemd unit",
        }),
        None => Ok(()),
    }
}

fn reject_agent_only_setting(service: &ServiceName, setting: Option<&'static str>) -> Result<(), EmitError> {
    setting.map_or(Ok(()), |setting| Err(EmitError::AgentsOnly { service: service.clone(), setting }))
}

/// Checks that the node's address can be written into the environment of its replicas.
pub(crate) fn address(plan: &NodeConfig) -> Result<(), EmitError> {
    match plan.address.chars().find(|c| c.is_control()) {
        Some(character) => Err(EmitError::Character {
            place: format!("the address of node {}", plan.node),
            character,
            holder: SYSTEMD,
        }),
        None => Ok(()),
    }
}

fn text(
    service: &ServiceName,
    text: &str,
    known: &BTreeSet<String>,
    place: &dyn Fn() -> String,
) -> Result<(), EmitError> {
    let fail = |source| EmitError::Reference { service: service.clone(), place: place(), source };
    if text.contains('\0') {
        let place = format!("{} of service {service}", place());
        return Err(EmitError::Character { place, character: '\0', holder: PROCESS });
    }
    for piece in pieces(text).map_err(fail)? {
        if let Piece::Variable(name) = piece
            && !known.contains(name)
        {
            return Err(fail(InvalidReference::Unknown(name.to_owned())));
        }
    }
    Ok(())
}

/// Rejects program names that `env` would misread as an option or a variable. `env` searches the path for programs.
fn program_name(service: &ServiceName, program: &str) -> Result<(), EmitError> {
    let reason = if program.is_empty() {
        "is empty"
    } else if program.starts_with('-') {
        "starts with \"-\"; use an absolute path"
    } else if program.contains('=') && !program.starts_with('/') {
        "contains \"=\"; use an absolute path"
    } else {
        return Ok(());
    };
    Err(EmitError::Program { service: service.clone(), program: program.to_owned(), reason })
}

/// True if systemd ignores a variable whose value contains this character.
fn is_invalid_in_systemd(character: char) -> bool {
    character.is_ascii_control() && character != '\t' && character != '\n'
}
