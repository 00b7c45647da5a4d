use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use icefield_spec::{Capability, FileMode, InvalidReference, Limit, LimitedResource, Name, Unit, expand};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getpriority_process, getrlimit, setpriority_process, setrlimit, umask};
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use super::LaunchSpec;
use super::exec_error::ExecError;
use super::mount_namespace::set_up_mount_namespace;
use super::privileges::switch_user;
use crate::data::ReplicaDir;

/// The execution context of a replica's processes, apart from their user, as declared by [`icefield_spec::ProcessSettings`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecContext {
    /// The working directory. A relative path is resolved against the replica's own directory.
    workdir: Option<PathBuf>,
    umask: Option<FileMode>,
    limits: BTreeMap<LimitedResource, Limit>,
    nice: u8,
    pub(super) capabilities: BTreeSet<Capability>,
    pub(super) read_only_root: bool,
    /// True if the replica gets a private `/tmp`.
    pub private_tmp: bool,
    /// The replica's volume directories, which stay writable even with a read-only root.
    pub(super) volumes: Vec<PathBuf>,
    /// The agent's directories with files of other tenants. They look empty, except for the package that the program starts in.
    pub hidden: Vec<PathBuf>,
    /// The directory of its files with secrets. It is mounted read-only, or their owner could fill the shared tmpfs.
    pub secret_files: Option<PathBuf>,
}

impl ExecContext {
    /// Builds the execution context of a replica with these `variables` and volume directories. Unless `is_privileged`, settings that
    /// require root are omitted.
    ///
    /// # Errors
    /// The working directory refers to an unknown variable.
    pub fn new(
        unit: &Unit,
        variables: &BTreeMap<String, String>,
        volumes: &BTreeMap<Name, PathBuf>,
        is_privileged: bool,
    ) -> Result<Self, InvalidReference> {
        let declared = &unit.process;
        let lookup = |name: &str| variables.get(name).cloned();
        let changes_files = is_privileged && (declared.read_only_root || declared.private_tmp);
        Ok(Self {
            workdir: declared.workdir.as_ref().map(|text| expand(text, &lookup)).transpose()?.map(PathBuf::from),
            umask: declared.umask,
            limits: declared.limits.clone(),
            nice: declared.nice,
            capabilities: if is_privileged { declared.capabilities.clone() } else { BTreeSet::new() },
            read_only_root: is_privileged && declared.read_only_root,
            private_tmp: is_privileged && declared.private_tmp,
            volumes: if changes_files { volumes.values().cloned().collect() } else { Vec::new() },
            hidden: Vec::new(),
            secret_files: None,
        })
    }

    /// True if all process settings have their defaults.
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the declared capabilities as a bit set.
    pub(super) fn capability_set(&self) -> CapabilitySet {
        let bits = self.capabilities.iter().fold(0, |bits, capability| bits | 1_u64 << capability.number());
        CapabilitySet::from_bits_retain(bits)
    }

    /// Enters the working directory, if one was declared. Creates one that is below the replica's own directory.
    pub(super) fn enter_workdir(&self, spec: &LaunchSpec, dirs: &ReplicaDir) -> Result<(), ExecError> {
        let Some(workdir) = &self.workdir else { return Ok(()) };
        let directory = dirs.work().join(workdir);
        let created = if workdir.is_absolute() { Ok(()) } else { fs::create_dir_all(&directory) };
        created.and_then(|()| std::env::set_current_dir(&directory)).map_err(|source| ExecError::Directory {
            directory,
            source,
            user: spec.user_suffix(),
        })
    }

    /// Returns the working directory, if one was declared.
    pub(crate) fn workdir(&self) -> Option<&std::path::Path> {
        self.workdir.as_deref()
    }

    /// Applies the settings that need no privileges. Root could exceed the agent's own rlimits, but the operator has set those as the
    /// ceiling.
    fn apply(&self) -> Result<(), ExecError> {
        self.limits.iter().try_for_each(|(resource, limit)| check_limit(*resource, *limit))?;
        self.apply_without_ceiling()
    }

    /// Like [`Self::apply`], but rlimits may exceed those of this process.
    pub(crate) fn apply_without_ceiling(&self) -> Result<(), ExecError> {
        if let Some(mode) = self.umask {
            umask(Mode::from_raw_mode(mode.bits()));
        }
        if self.nice > 0 {
            // A replica never gets a lower nice value than the agent.
            let nice = getpriority_process(None).map_or(self.nice.into(), |own| own.max(self.nice.into()));
            setpriority_process(None, nice).map_err(|error| ExecError::Nice(error.into()))?;
        }
        self.limits.iter().try_for_each(|(resource, limit)| apply_limit(*resource, *limit))
    }
}

/// Gives this process the user and the execution context of a replica's programs. Only its working directory stays.
///
/// The process must have only one thread, because the kernel changes nothing but the calling thread.
pub(super) fn apply_context(spec: &LaunchSpec, dirs: &ReplicaDir) -> Result<(), ExecError> {
    set_up_mount_namespace(spec, dirs)?;
    switch_user(spec).map_err(|source| ExecError::User { source, user: spec.user_suffix() })?;
    spec.exec_context.apply()
}

/// Checks that an rlimit does not exceed that of this process.
pub(crate) fn check_limit(resource: LimitedResource, limit: Limit) -> Result<(), ExecError> {
    match getrlimit(of_kernel(resource)).maximum {
        Some(highest) if number(limit).is_none_or(|requested| requested > highest) => {
            Err(ExecError::Limit { resource, limit, highest })
        }
        _ => Ok(()),
    }
}

fn apply_limit(resource: LimitedResource, limit: Limit) -> Result<(), ExecError> {
    setrlimit(of_kernel(resource), Rlimit { current: number(limit), maximum: number(limit) })
        .map_err(|error| ExecError::NotLimited { resource, source: error.into() })
}

const fn number(limit: Limit) -> Option<u64> {
    match limit {
        Limit::AtMost(number) => Some(number),
        Limit::Unlimited => None,
    }
}

const fn of_kernel(resource: LimitedResource) -> Resource {
    match resource {
        LimitedResource::Core => Resource::Core,
        LimitedResource::Cpu => Resource::Cpu,
        LimitedResource::Fsize => Resource::Fsize,
        LimitedResource::Memlock => Resource::Memlock,
        LimitedResource::Msgqueue => Resource::Msgqueue,
        LimitedResource::Nofile => Resource::Nofile,
        LimitedResource::Nproc => Resource::Nproc,
        LimitedResource::Rtprio => Resource::Rtprio,
        LimitedResource::Sigpending => Resource::Sigpending,
        LimitedResource::Stack => Resource::Stack,
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Bytes, Cpu, ProcessSettings, Run, Volume};

    use super::*;

    #[test]
    fn a_rootless_agent_applies_only_unprivileged_settings() {
        let run = Run::Exec { command: vec!["true".into()] };
        let mut unit = Unit::new(run, Cpu::from_millis(1), Bytes::new(1));
        unit.volumes.insert("data".parse().unwrap(), Volume::default());
        unit.process = ProcessSettings {
            workdir: Some("$A/x".into()),
            nice: 3,
            private_tmp: true,
            capabilities: ["NET_RAW", "CHOWN"].map(|name| name.parse().unwrap()).into(),
            ..ProcessSettings::default()
        };
        let variables = BTreeMap::from([("A".to_owned(), "/a".to_owned())]);
        let volumes = [("data".parse().unwrap(), "/volumes/data".into())].into();
        let exec_context = |is_privileged| ExecContext::new(&unit, &variables, &volumes, is_privileged).unwrap();
        let whole = exec_context(true);
        assert_eq!(whole.volumes, [PathBuf::from("/volumes/data")]);
        assert_eq!(whole.capability_set(), CapabilitySet::NET_RAW | CapabilitySet::CHOWN);
        let reduced = ExecContext { workdir: Some("/a/x".into()), nice: 3, ..ExecContext::default() };
        assert_eq!(exec_context(false), reduced);
        assert!(ExecContext::new(&unit, &BTreeMap::new(), &volumes, true).is_err());
    }

    #[test]
    fn no_limit_exceeds_that_of_the_agent() {
        let highest = getrlimit(Resource::Nofile).maximum.unwrap();
        let refused = check_limit(LimitedResource::Nofile, Limit::AtMost(highest + 1)).unwrap_err().to_string();
        assert!(refused.contains(&format!("nofile = {}", highest + 1)) && refused.contains("LimitNOFILE"), "{refused}");
        assert!(check_limit(LimitedResource::Nofile, Limit::Unlimited).is_err());
    }
}
