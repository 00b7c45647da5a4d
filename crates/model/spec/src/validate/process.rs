use std::collections::BTreeSet;

use super::Check;
use crate::{Limit, LimitedResource, ProcessSettings, Run, Unit};

/// The lowest limit of open files with which programs can load their libraries.
const MIN_OPEN_FILES: u64 = 32;

impl Check<'_> {
    /// Checks a unit's `process()` settings.
    pub(super) fn process(&mut self, path: &str, unit: &Unit) {
        let process = &unit.process;
        if process.is_default() {
            return;
        }
        let at = format!("{path}.process");
        match &unit.run {
            Run::Nixos(_) => {
                let help = "set it in a module: systemd.services.NAME.serviceConfig";
                self.report(&at, "this setting does not apply to NixOS containers").help = Some(help.into());
                return;
            }
            Run::Microvm { .. } => {
                self.report(&at, "this setting does not apply to microVMs").help =
                    Some("set it in the guest's modules".into());
                return;
            }
            Run::Container { .. } if process.group.is_some() => {
                self.report(format!("{at}.group"), "a container's primary group comes from its image").help =
                    Some("list the group in process(groups = …) instead".into());
            }
            _ => {}
        }
        if process.nice > ProcessSettings::MAX_NICE {
            self.report(
                format!("{at}.nice"),
                format!("{} exceeds the maximum of {}", process.nice, ProcessSettings::MAX_NICE),
            );
        }
        if let Some(Limit::AtMost(files)) = process.limits.get(&LimitedResource::Nofile)
            && *files < MIN_OPEN_FILES
        {
            let message = format!("a limit of {files} open files is too low: must be at least {MIN_OPEN_FILES}");
            self.report(format!("{at}.limits.nofile"), message);
        }
        if let Some(workdir) = &process.workdir {
            self.workdir(&format!("{at}.workdir"), workdir, unit);
        }
    }

    pub(super) fn workdir(&mut self, at: &str, workdir: &str, unit: &Unit) {
        if workdir.is_empty() || workdir.contains(char::is_control) {
            self.report(at, format!("invalid working directory {workdir:?}"));
            return;
        }
        let mut known: BTreeSet<String> = unit.builtin_variables().into_iter().collect();
        known.extend(self.discovery_variables(unit));
        known.extend(unit.env.keys().cloned());
        self.text(at, workdir, &known, unit);
    }
}
