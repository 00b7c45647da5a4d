//! Determines the units of a replica, from its closure and from what depends on its node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use icefield_plan::ReplicaId;
use icefield_spec::{Name, Revision, Unit};

use super::drop_in::{self, DropIn, Part};
use super::manifest::{Manifest, ManifestUnit};
use super::names::{self, instance, renamed, stem};
use super::order::{UnitFile, UnitOrder};
use super::unit_user::UnitUser;
use super::{SystemdConfig, SystemdManager};
use crate::shim::ProgramOrder;

/// The data that a replica's units depend on, besides its closure.
#[derive(Debug, Clone, Copy)]
pub(super) struct TreeInput<'a> {
    pub(super) manager: &'a SystemdConfig,
    pub(super) cluster: &'a Name,
    pub(super) node: &'a Name,
    pub(super) id: &'a ReplicaId,
    pub(super) revision: &'a Revision,
    pub(super) unit: &'a Unit,
    pub(super) user: Option<UnitUser<'a>>,
    pub(super) variables: &'a BTreeMap<String, String>,
    pub(super) secrets: Option<&'a Path>,
    pub(super) log: &'a Path,
}

/// The users and groups that the machine has already.
#[derive(Debug, Clone, Default)]
pub(super) struct MachineAccounts {
    pub(super) users: BTreeSet<String>,
    pub(super) groups: BTreeSet<String>,
}

const DROP_IN: &str = "50-icefield.conf";

/// The kinds of units that can be renamed. The names of others have a meaning: that of a mount is its folder.
const FREE: [&str; 5] = ["service", "socket", "timer", "path", "target"];

impl TreeInput<'_> {
    fn mark(&self) -> String {
        format!("# Made by Icefield from the cluster \"{}\"; edits are undone.", self.cluster)
    }

    fn drop_in<'a>(&'a self, mark: &'a str, target: &'a str, part: Part<'a>) -> DropIn<'a> {
        DropIn {
            mark,
            target,
            variables: self.variables,
            user: "",
            secrets: self.secrets,
            log: self.log,
            stop: self.unit.stop,
            stop_grace: self.unit.stop_grace,
            restarted_by_agent: true,
            stays_active: false,
            talks_to_a_socket: false,
            part,
        }
    }

    fn description(&self) -> String {
        format!("Replica {} of {}", self.id.index, self.id.service)
    }
}

/// Returns the units of a `nix(…)` replica: a service that executes `program`, and a target.
pub(super) fn of_program(input: &TreeInput<'_>, program: &ProgramOrder) -> UnitOrder {
    let mark = input.mark();
    let target = format!("{}.target", stem(input.node, input.id, input.revision));
    let service = instance(input.node, input.id, input.revision);
    let part = Part::Whole {
        program: &program.program,
        arguments: &program.arguments,
        folder: &program.folder,
        cpu: input.unit.cpu,
        memory: input.unit.memory,
    };
    // If the program has its own user, the shim that starts it applies all restrictions but this one.
    let user = if input.user.is_some() { "TasksMax=15%\n" } else { "" };
    let drop_in = DropIn { variables: &program.environment, user, ..input.drop_in(&mark, &target, part) };
    let wants = BTreeSet::from([service.clone()]);
    let files = [
        (service.clone(), UnitFile::Text(drop_in::service(&mark, input.id))),
        (format!("{service}.d/{DROP_IN}"), UnitFile::Text(drop_in.text())),
        (target.clone(), UnitFile::Text(drop_in::target(&mark, &input.description(), &wants))),
    ];
    UnitOrder {
        manager: input.manager.clone(),
        target,
        main: Some(service.clone()),
        main_is_root: false,
        watched: vec![service],
        others: Vec::new(),
        files: files.into(),
        bound: Vec::new(),
        secrets: input.secrets.map(Path::to_owned),
    }
}

/// Returns the units of a `nixos(…)` replica: those of its manifest, a target and a slice. `physical` returns the location of a
/// store path.
///
/// # Errors
/// Something in the manifest would change the whole machine, or none of the units starts with the system.
pub(super) fn of_manifest(
    input: &TreeInput<'_>,
    manifest: &Manifest,
    accounts: &MachineAccounts,
    physical: impl Fn(&str) -> String,
) -> Result<UnitOrder, ManifestError> {
    let dynamic = check_manifest(input, manifest, accounts)?;
    let mark = input.mark();
    let stem = stem(input.node, input.id, input.revision);
    let target = format!("{stem}.target");
    let slice = names::slice(input.node, input.id, input.revision);
    // systemd never starts a unit whose file is empty. Units that NixOS disables in another way are not in the manifest.
    let units = manifest.units.iter().filter(|(_, unit)| !unit.text.trim().is_empty());
    let names: BTreeMap<String, String> =
        units.clone().map(|(name, _)| (name.clone(), format!("{stem}-{name}"))).collect();
    let bound: BTreeMap<String, String> = manifest.etc.iter().map(|(name, at)| (name.clone(), physical(at))).collect();
    let mut files =
        BTreeMap::from([(slice.clone(), UnitFile::Text(drop_in::slice(&mark, input.unit.cpu, input.unit.memory)))]);
    let wanted: BTreeMap<&str, &ManifestUnit> =
        units.clone().filter(|(name, unit)| is_wanted(name, unit)).map(|(name, unit)| (name.as_str(), unit)).collect();
    let watched = representing_units(&wanted)?;
    let mut others = Vec::new();
    for (name, unit) in units {
        let new = &names[name];
        let text = renamed(&unit.text, &names);
        let file = match text == unit.text {
            true => UnitFile::Link(physical(&unit.path)),
            false => UnitFile::Text(format!(
                "{mark}\n# It is {} with the names that its units have here.\n{text}",
                unit.path
            )),
        };
        files.insert(new.clone(), file);
        let is_watched = watched.contains(&name.as_str());
        if name.ends_with(".service") {
            let user = unit.setting("User").unwrap_or_default();
            let part = Part::Of { slice: &slice, dynamic_user: dynamic.contains(user), files: &bound };
            let user = input.user.map(|user| user.settings(|key| unit.setting(key))).unwrap_or_default();
            let drop_in = DropIn {
                user: &user,
                restarted_by_agent: is_watched,
                stays_active: is_watched && !unit.keeps_running(),
                talks_to_a_socket: unit.talks_to_a_socket(),
                ..input.drop_in(&mark, &target, part)
            };
            files.insert(format!("{new}.d/{DROP_IN}"), UnitFile::Text(drop_in.text()));
        } else {
            files.insert(format!("{new}.d/{DROP_IN}"), UnitFile::Text(format!("{mark}\n\n[Unit]\nPartOf={target}\n")));
        }
        if !is_watched && !is_template(name) {
            others.push(new.clone());
        }
    }
    let processes = watched.iter().filter(|name| wanted[*name].keeps_running() && name.ends_with(".service"));
    let own = format!("{}.service", input.id.service.name());
    let main = processes.clone().find(|name| ***name == own).or_else(|| processes.clone().next());
    let main_is_root =
        main.is_some_and(|name| input.user.is_some_and(|user| user.makes_root(|key| wanted[*name].setting(key))));
    let wants = wanted.keys().map(|name| names[*name].clone()).collect();
    files.insert(target.clone(), UnitFile::Text(drop_in::target(&mark, &input.description(), &wants)));
    Ok(UnitOrder {
        manager: input.manager.clone(),
        target,
        main: main.map(|name| names[*name].clone()),
        main_is_root,
        watched: watched.iter().map(|name| names[*name].clone()).collect(),
        others,
        files,
        bound: bound.keys().flat_map(|name| with_folders(name)).collect(),
        secrets: input.secrets.map(Path::to_owned),
    })
}

fn is_template(name: &str) -> bool {
    name.contains("@.")
}

/// True if a unit starts with the system. If the manifest does not say, every service does.
fn is_wanted(name: &str, unit: &ManifestUnit) -> bool {
    unit.wanted.unwrap_or_else(|| name.ends_with(".service")) && !is_template(name)
}

/// Returns the units that represent the replica: it has ended when one of them is no longer active. These are the services that
/// keep running. If there are none, these are the timers, sockets and paths that start others. If there are none of these either,
/// these are the one-shot services, which stay active when they are done.
fn representing_units<'a>(wanted: &BTreeMap<&'a str, &ManifestUnit>) -> Result<Vec<&'a str>, ManifestError> {
    let is_service = |name: &str| name.ends_with(".service");
    let starts_others = |name: &str| [".timer", ".socket", ".path"].iter().any(|kind| name.ends_with(kind));
    let of = |is_one: &dyn Fn(&str, &ManifestUnit) -> bool| -> Vec<&'a str> {
        wanted.iter().filter(|(name, unit)| is_one(name, unit)).map(|(name, _)| *name).collect()
    };
    let kinds = [
        of(&|name, unit| is_service(name) && unit.keeps_running()),
        of(&|name, _| starts_others(name)),
        of(&|name, _| is_service(name)),
    ];
    let found = kinds.into_iter().find(|names| !names.is_empty());
    found.ok_or(ManifestError::NothingStarts)
}

/// Returns the path of the file `name` in `/etc` and those of the folders that contain it, outermost first.
fn with_folders(name: &str) -> Vec<PathBuf> {
    let path = Path::new("/etc").join(name);
    let mut all: Vec<PathBuf> =
        path.ancestors().take_while(|above| *above != Path::new("/etc")).map(Path::to_owned).collect();
    all.reverse();
    all
}

/// Checks that a manifest would not change the whole machine. Returns the users that systemd must create for as long as a unit runs.
fn check_manifest(
    input: &TreeInput<'_>,
    manifest: &Manifest,
    accounts: &MachineAccounts,
) -> Result<BTreeSet<String>, ManifestError> {
    for name in manifest.units.keys() {
        let kind = name.rsplit('.').next().unwrap_or_default();
        if !FREE.contains(&kind) {
            return Err(ManifestError::SharedUnit(name.clone()));
        }
    }
    for name in manifest.etc.keys() {
        if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(ManifestError::OutsideEtc(name.clone()));
        }
    }
    let mut dynamic = BTreeSet::new();
    for (name, user) in manifest.users.iter().filter(|(name, _)| !accounts.users.contains(*name)) {
        let special = [
            (user.uid.is_some(), "a number of its own"),
            (user.is_normal_user, "a login"),
            (user.create_home, "a home"),
            (!user.extra_groups.is_empty(), "more groups"),
        ];
        if let Some((_, property)) = special.iter().find(|(is, _)| *is) {
            return Err(ManifestError::SharedUser { name: name.clone(), property });
        }
        dynamic.insert(name.clone());
    }
    for (name, group) in manifest.groups.iter().filter(|(name, _)| !accounts.groups.contains(*name)) {
        if group.gid.is_some() || !group.members.is_empty() {
            return Err(ManifestError::SharedGroup(name.clone()));
        }
    }
    if input.manager.manager == SystemdManager::User {
        for (name, unit) in &manifest.units {
            if let Some(user) = unit.setting("User").filter(|user| dynamic.contains(*user)) {
                return Err(ManifestError::NoSuchUser { unit: name.clone(), user: user.to_owned() });
            }
        }
    }
    Ok(dynamic)
}

/// The reason why a replica cannot run the units of its manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestError {
    #[error("it has the unit {0}, which the whole machine shares; declare it in the node's base")]
    SharedUnit(String),
    #[error("its file {0:?} of /etc is not below /etc")]
    OutsideEtc(String),
    #[error("it has the user {name} with {property}, which the whole machine shares; declare it in the node's base")]
    SharedUser { name: String, property: &'static str },
    #[error(
        "it has the group {0} with a number or members of its own, which the whole machine shares; declare it in the node's base"
    )]
    SharedGroup(String),
    #[error("none of its units starts with the system: give a service, timer, socket or path of it wantedBy")]
    NothingStarts,
    #[error(
        "{unit} is to run as {user}, and the manager of a user cannot make users; have the agent use that of the system"
    )]
    NoSuchUser { unit: String, user: String },
}

#[cfg(test)]
mod tests;
