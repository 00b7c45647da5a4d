//! Installation on NixOS, whose `/etc/systemd/system` is read-only, and whose activation deletes undeclared users.
//!
//! The units go into a lower-priority directory. Those of `nix/module.nix` shadow them once the node runs its base, and they take effect
//! again if it rolls back to its old system. Both use the same arguments.

use std::io;
use std::path::Path;
use std::process::Command;

use super::unit::SERVER_USER;
use super::{AGENT_PORT, GIT_PORT, Program, SERVER_PORT, Shell, Unit};
use crate::system::run;

/// The directory of the units.
pub(super) const UNITS: &str = "/etc/systemd/system.attached";

/// Returns the file from which the NixOS module reads the arguments of a unit.
pub(super) fn arguments_file(unit: &str) -> String {
    format!("/var/lib/icefield/{unit}.arguments")
}

/// Adapts a unit to a NixOS system without the Icefield module.
pub(super) fn adapt(unit: Unit) -> Unit {
    const PROGRAMS: &str = "/run/current-system/sw/bin";
    let mut settings = format!("[Service]\nEnvironment=PATH=/run/wrappers/bin:{PROGRAMS}\n");
    let ports = match unit.name {
        Unit::SERVER => SERVER_PORT..=SERVER_PORT,
        Unit::GIT => GIT_PORT..=GIT_PORT + 1,
        _ => {
            settings += "Environment=ICEFIELD_SYSTEM_PROFILE=/nix/var/nix/profiles/system\n";
            AGENT_PORT..=AGENT_PORT + 1
        }
    };
    // A machine without a firewall lacks the tool.
    settings.extend(ports.map(|port| format!("ExecStartPre=-+{PROGRAMS}/nixos-firewall-tool open tcp {port}\n")));
    // A reload of the firewall closes the ports again, which a rollback to this system causes.
    let order = "[Unit]\nAfter=firewall.service nftables.service\n";
    let text = unit.text.replace("[Unit]\n", order).replace("[Service]\n", &settings);
    // systemd hands the data directory over to whichever user a unit has.
    Unit { text: text.replace(&format!("User={SERVER_USER}\n"), "User=root\n"), directory: UNITS, ..unit }
}

/// Returns the script that enables a unit: both the one in [`UNITS`], and that of the module.
pub(super) fn enable(unit: &str) -> String {
    format!(
        r"mkdir -p {UNITS}/multi-user.target.wants
        ln -sf ../{unit}.service {UNITS}/multi-user.target.wants/
        {}",
        write_arguments(unit)
    )
}

/// Returns the script that enables only the module's unit, by giving it the arguments of the one in [`UNITS`].
pub(super) fn write_arguments(unit: &str) -> String {
    format!(
        r"install -d -m 711 /var/lib/icefield
        sed -n 's/ \$FIRST_START//; s/^ExecStart=[^ ]* //p' {UNITS}/{unit}.service > {file}
        sync {file}",
        file = arguments_file(unit)
    )
}

/// Returns the script that undoes [`enable`], and stops the unit.
pub(super) fn disable(unit: &str) -> String {
    format!(
        "{{ rm -f {UNITS}/multi-user.target.wants/{unit}.service {}; systemctl stop {unit}; }}",
        arguments_file(unit)
    )
}

/// Copies the closure of a Nix-built binary to the machine's store, and adds a GC root.
pub(super) fn copy_closure(program: &Program, shell: &Shell) -> io::Result<()> {
    let file = program.path.canonicalize()?;
    let Some(package) = file.ancestors().find(|above| above.parent() == Some(Path::new("/nix/store"))) else {
        return Ok(());
    };
    let archive = tempfile::NamedTempFile::new()?;
    let export = r#"paths=$(nix-store --query --requisites "$0"); nix-store --export $paths > "$1""#;
    run(Command::new("sh").args(["-ec", export]).arg(package).arg(archive.path()))?;
    let import = format!("nix-store --import; ln -sfn '{}' /nix/var/nix/gcroots/icefield-install", package.display());
    shell.send(&import, archive.path()).map(drop)
}
