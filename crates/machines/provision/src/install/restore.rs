//! The first server of a cluster that is restored from its backups.

use std::io;
use std::net::SocketAddr;

use icefield_api::SecretValue;

use super::shell::quoted;
use super::{Installation, SERVER_DATA, SERVER_PORT, Shell};

/// The file in the server's directory by which a repeated installation knows that the restore is done.
pub(super) const MARKER: &str = "restored-by-install";

/// A backup of the control plane, with what opens it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSource {
    /// The backup target, in restic's notation.
    pub target: String,
    /// The snapshot; `None` for the newest.
    pub snapshot: Option<String>,
    /// The text of the recovery key.
    pub recovery_key: SecretValue,
    /// The environment variables with the target's credentials.
    pub credentials: Vec<(&'static str, SecretValue)>,
}

impl BackupSource {
    /// Writes the directory of a standby's server, and returns the line that names the snapshot, followed by any warnings.
    pub(super) fn restore(&self, installation: &Installation, shell: &Shell) -> io::Result<String> {
        // Secrets reach the script on stdin, and are in no command line and on no disk.
        let text = |value: &SecretValue| quoted(value.text().unwrap_or_default());
        let mut variables = vec![format!("key={}", text(&self.recovery_key))];
        variables.extend(self.credentials.iter().map(|(name, value)| format!("export {name}={}", text(value))));

        let name = &installation.name;
        let listen = SocketAddr::new(installation.address, SERVER_PORT);
        let snapshot = self.snapshot.as_ref().map(|id| format!("--snapshot={}", quoted(id))).unwrap_or_default();
        let target = quoted(&self.target);
        // systemd hands the directory over to the server's user.
        let script = format!(
            r#"eval "$(cat)"
            install -d -m 711 /var/lib/icefield
            umask 077
            report=$(printf %s "$key" | icefield cluster restore --standby --key /dev/stdin {snapshot} \
              --name {name} --listen {listen} --data {SERVER_DATA} -- {target})
            touch {SERVER_DATA}/{MARKER}; sync {SERVER_DATA}
            printf '%s\n' "$report" | sed '/^restored /,$d'"#
        );
        shell.run_without_timeout(&script, &variables.join("\n"))
    }
}
