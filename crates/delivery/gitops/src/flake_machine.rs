//! Generates the service for a NixOS configuration of a pushed flake.

use std::collections::BTreeMap;

use icefield_compose::compose::{ProjectEntry, ProjectFiles};
use icefield_compose::starlark::quote;
use icefield_spec::{Bytes, Cpu, Microvm, Name, PushPolicy, Retention, Unit, VolumeSource};
use serde::Deserialize;

use crate::PushError;

/// The file beside `flake.nix` with the owner's settings, by configuration. It is not a flake output, because a push is evaluated
/// without a network, and so without the flake's inputs.
const SETTINGS_FILE: &str = "icefield.json";

/// The time for a machine to boot. The default for VMs is too short for a whole NixOS on a node without KVM, and its owner cannot raise it.
const BOOT_TIMEOUT: &str = "10m";

/// The owner's overrides of the operator's defaults.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct MachineSettings {
    cpu: Option<Cpu>,
    memory: Option<Bytes>,
    disk: Option<Bytes>,
    storage: Option<RootStorage>,
    backup: Option<BackupSetting>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RootStorage {
    Local,
    Ceph,
    Ephemeral,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "backup must be true, false, or an object with schedule and keep")]
enum BackupSetting {
    Enabled(bool),
    Policy { schedule: Option<String>, keep: Option<Retention> },
}

impl BackupSetting {
    /// Returns the `backup` argument of `volume()`, if backups are on.
    fn starlark(&self) -> Option<String> {
        match self {
            Self::Enabled(is_enabled) => is_enabled.then(|| "True".into()),
            Self::Policy { schedule, keep } => {
                let mut arguments: Vec<_> = schedule.iter().map(|cron| format!("schedule = {}", quote(cron))).collect();
                if let Some(keep) = keep {
                    let rules: Vec<_> = keep.rules().map(|(rule, count)| format!("{rule} = {count}")).collect();
                    arguments.push(format!("keep = retention({})", rules.join(", ")));
                }
                Some(format!("backup({})", arguments.join(", ")))
            }
        }
    }
}

/// A NixOS configuration that a branch deploys as a virtual machine.
pub(crate) struct FlakeMachine<'a> {
    pub(crate) namespace: &'a Name,
    /// The name of the service.
    pub(crate) name: &'a Name,
    pub(crate) configuration: &'a str,
    pub(crate) policy: &'a PushPolicy,
    /// The unit of the previous push.
    pub(crate) applied: Option<&'a Unit>,
}

impl FlakeMachine<'_> {
    /// Returns the declaration of the service.
    ///
    /// # Errors
    /// The repository's settings are invalid, or do not fit the cluster or the existing disk.
    pub(crate) fn starlark(&self, files: &dyn ProjectFiles) -> Result<String, PushError> {
        let settings = self.settings(files)?;
        let root = self.root_volume(&settings)?;
        let ports = |value: &dyn Fn(u16) -> String| {
            let entry = |(name, number): (&Name, &u16)| format!("{}: {}", quote(name.as_str()), value(*number));
            self.policy.vm_ports.iter().map(entry).collect::<Vec<_>>().join(", ")
        };
        Ok(format!(
            "service({},\n    run = microvm(nixpkgs = {}, publish = {{{}}}, persistent = {}, boot_timeout = \"{BOOT_TIMEOUT}\"),\n    \
             ports = {{{}}}, cpu = \"{}\", memory = \"{}\",\n    volumes = {{{}}},\n)\n",
            quote(self.name.as_str()),
            quote(&format!(".#\"{}\"", self.configuration)),
            ports(&|_| "dynamic()".into()),
            if root.is_some() { "True" } else { "False" },
            ports(&|number| number.to_string()),
            settings.cpu.unwrap_or(self.policy.vm_cpu),
            settings.memory.unwrap_or(self.policy.vm_memory),
            root.map(|volume| format!("{}: {volume}", quote(Microvm::STATE_VOLUME))).unwrap_or_default(),
        ))
    }

    fn settings(&self, files: &dyn ProjectFiles) -> Result<MachineSettings, PushError> {
        if files.kind(SETTINGS_FILE) == ProjectEntry::Empty {
            return Ok(MachineSettings::default());
        }
        let text = files.read(SETTINGS_FILE).ok_or_else(|| invalid("expected a text file of at most 1 MiB"))?;
        let mut all: BTreeMap<String, MachineSettings> = serde_json::from_str(&text).map_err(invalid)?;
        Ok(all.remove(self.configuration).unwrap_or_default())
    }

    /// Returns the expression for the volume with the root file system; `None` if that is in memory.
    fn root_volume(&self, settings: &MachineSettings) -> Result<Option<String>, PushError> {
        let default_pool = self.policy.vm_pool.as_ref();
        let existing = self.applied.and_then(|unit| unit.volumes.get(Microvm::STATE_VOLUME));
        // New defaults of the operator must not separate a machine from its data.
        let (pool, existing_size) = match existing.map(|volume| (&volume.source, volume.size)) {
            Some((VolumeSource::Rbd { pool, size, .. }, _)) => (Some(pool), *size),
            Some((_, size)) => (None, size),
            None => (default_pool, None),
        };
        let size = settings.disk.or(existing_size).unwrap_or(self.policy.vm_disk);
        if let Some(existing) = existing_size.filter(|existing| size < *existing) {
            return Err(invalid(format!("the disk of {} cannot shrink from {existing} to {size}", self.name)));
        }
        let storage = settings.storage.unwrap_or(if pool.is_some() { RootStorage::Ceph } else { RootStorage::Local });
        let default_backup = BackupSetting::Enabled(self.policy.vm_backup && storage == RootStorage::Local);
        match (storage, settings.backup.as_ref().unwrap_or(&default_backup).starlark()) {
            (RootStorage::Local, None) => Ok(Some(format!("volume(size = \"{size}\", backup = False)"))),
            (RootStorage::Local, Some(backup)) => Ok(Some(format!("volume(size = \"{size}\", backup = {backup})"))),
            (_, Some(_)) => Err(invalid("only a machine with \"storage\": \"local\" can be backed up")),
            (RootStorage::Ephemeral, None) => Ok(None),
            (RootStorage::Ceph, None) => {
                let pool = pool.or(default_pool);
                let pool = pool.ok_or_else(|| invalid("Ceph storage needs push(vm_pool = …) in the fleet's file"))?;
                Ok(Some(format!("rbd({}, \"{}.{}\", size = \"{size}\")", quote(pool), self.namespace, self.name)))
            }
        }
    }
}

fn invalid(reason: impl std::fmt::Display) -> PushError {
    PushError::rejected(format!("{SETTINGS_FILE}: {reason}"))
}

#[cfg(test)]
mod tests {
    use icefield_spec::Volume;
    use serde_json::json;

    use super::*;

    fn root(pool: Option<&str>, existing: Option<VolumeSource>, settings: &str) -> String {
        let applied: Option<Unit> = existing.map(|source| {
            let volumes = json!({"state": Volume { source, ..Volume::default() }});
            let unit = json!({"run": {"kind": "microvm"}, "cpu": 1, "memory": "1GiB", "volumes": volumes});
            serde_json::from_value(unit).unwrap()
        });
        let machine = FlakeMachine {
            namespace: &Name::new("shop").unwrap(),
            name: &Name::new("web").unwrap(),
            configuration: "web",
            policy: &PushPolicy { vm_pool: pool.map(Into::into), vm_backup: true, ..PushPolicy::default() },
            applied: applied.as_ref(),
        };
        machine
            .root_volume(&serde_json::from_str(settings).unwrap())
            .map_or_else(|error| error.to_string(), Option::unwrap)
    }

    #[test]
    fn a_machine_has_time_to_boot_by_emulation() {
        struct OnlyFlake;
        impl ProjectFiles for OnlyFlake {
            fn kind(&self, _: &str) -> ProjectEntry {
                ProjectEntry::Empty
            }
            fn read(&self, _: &str) -> Option<String> {
                None
            }
        }
        let name = Name::new("web").unwrap();
        let policy = PushPolicy::default();
        let machine =
            FlakeMachine { namespace: &name, name: &name, configuration: "web", policy: &policy, applied: None };
        assert!(machine.starlark(&OnlyFlake).unwrap().contains(r#"persistent = True, boot_timeout = "10m")"#));
    }

    #[test]
    fn the_operators_pool_applies_only_to_new_machines() {
        assert_eq!(root(Some("vms"), None, "{}"), r#"rbd("vms", "shop.web", size = "4GiB")"#);
        assert_eq!(root(Some("vms"), Some(VolumeSource::Host), "{}"), r#"volume(size = "4GiB", backup = True)"#);
        let size = Some(Bytes::new(9 << 30));
        let image = VolumeSource::Rbd { pool: "old".into(), image: "shop.web".into(), filesystem: "ext4".into(), size };
        for pool in [None, Some("vms")] {
            assert_eq!(root(pool, Some(image.clone()), "{}"), r#"rbd("old", "shop.web", size = "9GiB")"#);
        }
    }

    #[test]
    fn a_requested_backup_is_declared_or_refused() {
        assert_eq!(root(None, None, r#"{"backup": false}"#), r#"volume(size = "4GiB", backup = False)"#);
        assert!(root(None, None, r#"{"backup": {"keep": {"daily": 3}}}"#).contains("daily = 3"));
        assert!(root(Some("vms"), None, r#"{"backup": true}"#).contains("can be backed up"));
    }
}
