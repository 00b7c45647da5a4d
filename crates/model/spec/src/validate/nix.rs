use super::Check;
use crate::{AttributePath, NixSource, NixosContainer, Reload, Unit, VolumeSource};

impl Check<'_> {
    pub(super) fn nixos(&mut self, path: &str, unit: &Unit, system: &NixosContainer) {
        let at = format!("{path}.run");
        if system.modules.is_empty() {
            self.report(&at, "at least one module is needed");
        }
        if let Some(nixpkgs) = &system.nixpkgs {
            self.flake_reference(&at, nixpkgs);
        }
        self.check_published_ports(&at, unit, &system.publish);
        let state = unit.volumes.get(NixosContainer::STATE_VOLUME);
        let is_shared = state.is_some_and(|volume| matches!(volume.source, VolumeSource::Nfs { shared: true, .. }));
        let reloads_by_signal = unit.files.values().any(|file| file.reload.is_some_and(|how| how != Reload::Restart));
        let mut refuse = |field: &str, message: &str, help: &str| {
            self.report(format!("{path}.{field}"), message).help = Some(help.into());
        };
        if state.is_some() == system.ephemeral {
            refuse("run", "a NixOS container has either the volume \"state\" or ephemeral = True", "choose one");
        }
        if is_shared {
            refuse("volumes", "replicas cannot share a root file system", "give the shared volume another name");
        }
        if unit.once || path.starts_with("jobs.") {
            refuse("run", "a NixOS container does not run to completion", "use nix(), or a service with a timer");
        }
        if unit.user.is_some() {
            refuse("user", "a NixOS container has its own users", "declare users in the container's NixOS modules");
        }
        if unit.stop.is_some() {
            refuse(
                "stop",
                "systemd stops the units of a NixOS container",
                "set serviceConfig.KillSignal in its modules",
            );
        }
        if reloads_by_signal {
            refuse("files", "the signal would reach systemd, not the service", "restart instead, or use a path unit");
        }
    }

    pub(super) fn nix_source(&mut self, at: &str, source: &NixSource) {
        let attribute = match source {
            NixSource::Reference(reference) => return self.flake_reference(at, reference),
            NixSource::File(file) => {
                let leads_out = file.file.starts_with('/') || file.file.split('/').any(|part| part == "..");
                if file.file.is_empty() || file.file.contains('\0') || leads_out {
                    let problem = self.report(at, format!("{:?} is not a file in the project directory", file.file));
                    problem.help = Some("use a relative path inside the project directory".into());
                }
                &file.attribute
            }
            NixSource::Text(text) => {
                if text.text.trim().is_empty() {
                    self.report(at, "the expression is empty");
                }
                &text.attribute
            }
        };
        // Without an attribute, the whole value is used.
        if attribute.is_empty() {
            return;
        }
        if let Err(error) = attribute.parse::<AttributePath>() {
            self.report(at, format!("{attribute:?} is not an attribute path: {error}"));
        }
    }

    /// Checks an attribute path of nixpkgs, a path or a flake reference.
    pub(super) fn flake_reference(&mut self, at: &str, reference: &str) {
        if reference.trim().is_empty() {
            self.report(at, "the package is empty");
        } else if reference.starts_with('-') || reference.chars().any(|c| c.is_whitespace() || c.is_control()) {
            self.report(at, format!("{reference:?} is neither an attribute path nor a flake reference"));
        }
    }
}
