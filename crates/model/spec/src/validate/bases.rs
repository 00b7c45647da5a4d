use super::Check;
use crate::{AttributePath, Base, Name, Probe, Strategy, Update};

impl Check<'_> {
    pub(super) fn base(&mut self, name: &Name, base: &Base) {
        if let Some(root) = &base.root {
            let at = format!("bases.{name}.root");
            if root.is_empty() || root.contains('\0') {
                self.report(&at, "expected the path of an archive or a directory");
            }
            if *base != (Base { root: base.root.clone(), time: base.time.clone(), ..Base::default() }) {
                self.report(&at, "a base with a root is not NixOS, so its other settings would have no effect").help =
                    Some("install and configure what you need in the root file system itself".into());
            }
        }
        if let Some(image) = base.image.as_deref().filter(|image| !Base::IMAGE_FORMATS.contains(image)) {
            self.report(format!("bases.{name}.image"), format!("unknown image format {image:?}")).help =
                Some(format!("choose one of {}", Base::IMAGE_FORMATS.join(", ")));
        }
        if base.unmanaged && base.system.is_some() {
            self.report(format!("bases.{name}.system"), "an unmanaged base cannot set system");
        }
        if let Some(time) = &base.time {
            self.time(&format!("bases.{name}.time"), time);
        }
        if let Some(nixpkgs) = &base.nixpkgs {
            self.flake_reference(&format!("bases.{name}.nixpkgs"), nixpkgs);
        }
        if let Some(flake) = &base.flake {
            let at = format!("bases.{name}.flake");
            self.flake_reference(&at, flake);
            if base.configuration().is_none_or(|(_, configuration)| configuration.is_empty()) {
                let problem =
                    self.report(&at, format!("flake reference {flake:?} does not select a NixOS configuration"));
                problem.help =
                    Some(format!("append its name after a #: {:?}", format!("{}#web", flake.trim_end_matches('#'))));
            }
            if base.nixpkgs.is_some() {
                self.report(&at, "cannot set both flake and nixpkgs: the flake provides its own nixpkgs");
            }
        }
        for package in &base.packages {
            if let Err(error) = package.parse::<AttributePath>() {
                let message = format!("invalid nixpkgs attribute path {package:?}: {error}");
                self.report(format!("bases.{name}.packages"), message);
            }
        }
        for option in base.nixos.keys() {
            if let Err(error) = option.parse::<AttributePath>() {
                let message = format!("invalid NixOS option path {option:?}: {error}");
                self.report(format!("bases.{name}.nixos"), message);
            }
        }
        if let Some(update) = &base.update {
            self.base_update(&format!("bases.{name}.update"), update);
        }
        if let Some(health) = &base.health {
            let at = format!("bases.{name}.health");
            match &health.probe {
                Probe::Exec { command } if command.is_empty() => self.report(&at, "the command is empty").help = None,
                Probe::Exec { .. } => self.probe_timing(&at, health),
                Probe::Http { .. } | Probe::Grpc { .. } | Probe::Tcp { .. } => {
                    let message = "a base has no ports, so its health check must be a command()";
                    self.report(&at, message).help =
                        Some("health = command([\"systemctl\", \"is-system-running\"])".into());
                }
            }
        }
    }

    fn base_update(&mut self, at: &str, update: &Update) {
        if matches!(update.kind, Strategy::BlueGreen { .. }) || update.max_surge > 0 {
            let message = "a base updates nodes in place, so it cannot use surge or blue/green";
            let help = "use rolling(max_unavailable = 1) or canary(count = 1)";
            self.report(at, message).help = Some(help.into());
        } else if update.max_unavailable == 0 {
            self.report(at, "max_unavailable is 0, so no node could ever be updated");
        }
        if !update.analysis.is_empty() {
            self.report(at, "only the canary of a service can have an analysis").help =
                Some("give the base a health check instead".into());
        }
        self.rollout_timing(at, update);
    }
}
