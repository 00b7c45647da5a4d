use std::io;
use std::time::Duration;

use icefield_api::ClusterVersion;

use super::shell::quoted;
use super::{PROGRAM, Program, Shell};

/// The name of the timer that rolls back an unconfirmed upgrade.
pub(super) const ROLLBACK_TIMER: &str = ClusterVersion::ROLLBACK_TIMER;

/// An in-place upgrade of the binary on one machine.
///
/// A rollback timer is armed on the machine before the binary is replaced, so the machine recovers even if the upgrading client dies or
/// loses its connection.
#[derive(Debug, Clone)]
pub struct BinaryUpgrade {
    /// The root shell on the machine.
    pub shell: Shell,
    /// The units that run the binary.
    pub units: Vec<&'static str>,
}

impl BinaryUpgrade {
    /// Stages the new binary next to the old one, and saves the old one for rollback.
    ///
    /// # Errors
    /// The copy fails, or the binary does not run on the machine or is too old for the `cluster` version. The installation is unchanged.
    pub fn stage(&self, program: &Program, cluster: ClusterVersion) -> io::Result<()> {
        program.stage(&self.shell, Some(cluster))?;
        // While the timer of an interrupted upgrade runs, the last good binary is the previous one already.
        self.shell
            .run(&format!(
                "systemctl -q is-active {ROLLBACK_TIMER}.timer || [ {PROGRAM} -ef {PROGRAM}.previous ] ||
            ln -f {PROGRAM} {PROGRAM}.previous"
            ))
            .map(drop)
    }

    /// Restarts the units with the staged binary. Rolls back after `limit` unless [`confirm`](Self::confirm) is called.
    ///
    /// # Errors
    /// The machine is unreachable, or a step fails.
    pub fn switch(&self, limit: Duration) -> io::Result<()> {
        let script = format!(
            "systemctl stop {ROLLBACK_TIMER}.timer 2>/dev/null || true
            systemd-run -q --collect --unit {ROLLBACK_TIMER} --on-active {} --timer-property AccuracySec=1s sh -ec {}
            mv {PROGRAM}.new {PROGRAM}
            systemctl restart {}",
            limit.as_secs().max(1),
            quoted(&self.undo()),
            self.units.join(" ")
        );
        self.shell.run(&script).map(drop)
    }

    /// Returns the units' PIDs as one string, which changes whenever one restarts; `None` if one is not running.
    ///
    /// # Errors
    /// The machine is unreachable.
    pub fn processes(&self) -> io::Result<Option<String>> {
        let ids = self.shell.run(&format!("systemctl show -P MainPID {}", self.units.join(" ")))?;
        Ok(ids.split_whitespace().all(|id| id != "0").then_some(ids))
    }

    /// Commits the upgrade by cancelling the rollback timer.
    ///
    /// # Errors
    /// The machine is unreachable, or has already rolled back.
    pub fn confirm(&self) -> io::Result<()> {
        let script = format!(
            "systemctl stop {ROLLBACK_TIMER}.timer 2>/dev/null || true
            if [ {PROGRAM} -ef {PROGRAM}.previous ]; then echo 'the upgrade was already rolled back automatically' >&2; exit 1; fi"
        );
        self.shell.run(&script).map(drop)
    }

    /// Restarts the units with the binary that they had before [`switch`](Self::switch).
    ///
    /// # Errors
    /// The machine is unreachable, or a step fails.
    pub fn roll_back(&self) -> io::Result<()> {
        self.shell.run(&format!("systemctl stop {ROLLBACK_TIMER}.timer 2>/dev/null || true\n{}", self.undo())).map(drop)
    }

    fn undo(&self) -> String {
        format!(
            "[ {PROGRAM} -ef {PROGRAM}.previous ] || {{ ln -f {PROGRAM}.previous {PROGRAM}.back; mv {PROGRAM}.back {PROGRAM}; }}
            systemctl restart {}",
            self.units.join(" ")
        )
    }
}
