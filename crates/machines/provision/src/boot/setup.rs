//! Applies the host settings of a seed. cloud-init may have applied some already, but not every image has it.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::net::UdpSocket;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::Command;

use icefield_fs::write_private;
use icefield_spec::Name;

use crate::seed::{HostKey, Network, Seed};
use crate::system::{Context as _, run};

/// The file for systemd-networkd. Its name sorts before that of the images' file for DHCP.
const NETWORK_FILE: &str = "/run/systemd/network/05-icefield.network";
/// The marker file with the instance ID of the seed whose SSH keys are installed.
const KEYS_MARKER_FILE: &str = "/etc/icefield/keys-of";
/// The files in `/run` that log root in on the console: options for the unit that images of a root file system have, and a systemd
/// credential for NixOS's own unit.
const CONSOLE_FILES: [(&str, &str); 2] =
    [("icefield-console", "ICEFIELD_LOGIN=--autologin root\n"), ("credstore/agetty.autologin", "root")];

/// Applies the settings that need no cluster. Keys are written once per seed, so that later manual changes persist.
pub(super) fn configure_host(seed: &Seed) -> io::Result<()> {
    if let Some(node) = &seed.node {
        set_host_name(node)?;
    }
    if !fs::read_to_string(KEYS_MARKER_FILE).is_ok_and(|known| known == seed.instance_id()) {
        seed.host_key.as_ref().map_or(Ok(()), write_host_key).context("write the host key")?;
        authorize(&seed.authorized_keys).context("authorize the seed's SSH keys")?;
        write_if_changed(KEYS_MARKER_FILE, &seed.instance_id()).context("record that the SSH keys are installed")?;
    }
    if seed.console_shell {
        open_console().context("enable the console shell")?;
    }
    seed.network.as_ref().map_or(Ok(()), configure).context("configure the static address")
}

pub(super) fn set_host_name(node: &Name) -> io::Result<()> {
    rustix::system::sethostname(node.as_str().as_bytes()).context("set the host name")?;
    // The file keeps DHCP from changing the name. NixOS may have it read-only.
    let line = format!("{node}\n");
    if !fs::read_to_string("/etc/hostname").is_ok_and(|text| text == line) {
        let _ = fs::write("/etc/hostname", line);
    }
    Ok(())
}

/// Writes the key. The SSH server reads it again for each connection.
fn write_host_key(key: &HostKey) -> io::Result<()> {
    fs::create_dir_all("/etc/ssh")?;
    write_private(Path::new("/etc/ssh/ssh_host_ed25519_key"), key.private.as_bytes())?;
    icefield_fs::write_public(Path::new("/etc/ssh/ssh_host_ed25519_key.pub"), format!("{}\n", key.public).as_bytes())
}

fn authorize(keys: &[String]) -> io::Result<()> {
    const FILE: &str = "/root/.ssh/authorized_keys";
    let known = fs::read_to_string(FILE).unwrap_or_default();
    for key in keys.iter().filter(|key| !known.lines().any(|line| line == *key)) {
        DirBuilder::new().recursive(true).mode(0o700).create("/root/.ssh")?;
        let mut file = File::options().create(true).append(true).mode(0o600).open(FILE)?;
        file.write_all(format!("\n{key}\n").as_bytes())?;
        file.sync_all()?;
    }
    Ok(())
}

fn open_console() -> io::Result<()> {
    if write_console_files("/run")? {
        run(Command::new("systemctl").args(["--no-block", "try-restart", "serial-getty@*.service"]))?;
    }
    Ok(())
}

/// Writes [`CONSOLE_FILES`] into `directory`. Returns false if they are unchanged.
fn write_console_files(directory: &str) -> io::Result<bool> {
    let mut is_changed = false;
    for (name, text) in CONSOLE_FILES {
        is_changed |= write_if_changed(&format!("{directory}/{name}"), text)?;
    }
    Ok(is_changed)
}

fn configure(network: &Network) -> io::Result<()> {
    let has_address = UdpSocket::bind((network.address.addr(), 0)).is_ok();
    if !has_address && write_if_changed(NETWORK_FILE, &network.for_networkd())? {
        // The next attempt begins again if this one fails.
        run(Command::new("systemctl").args(["restart", "systemd-networkd"]))
            .inspect_err(|_| drop(fs::remove_file(NETWORK_FILE)))?;
    }
    Ok(())
}

/// Writes a file, creating parent directories. Returns false if the content is unchanged.
fn write_if_changed(path: &str, text: &str) -> io::Result<bool> {
    if fs::read_to_string(path).is_ok_and(|known| known == text) {
        return Ok(false);
    }
    Path::new(path).parent().map_or(Ok(()), fs::create_dir_all)?;
    icefield_fs::write_public(path.as_ref(), text.as_bytes()).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unmodified_getty_is_told_once_to_log_root_in() {
        let run = tempfile::tempdir().unwrap();
        let write = || write_console_files(run.path().to_str().unwrap()).unwrap();
        assert!(write());
        assert_eq!(fs::read_to_string(run.path().join("credstore/agetty.autologin")).unwrap(), "root");
        assert!(!write(), "a restart of the agent must not end the console's session");
    }
}
