use std::io;
use std::time::Duration;

use super::shell::quoted;
use super::{PROGRAM, Program, Shell};

/// The name of the timer that undoes an unconfirmed upgrade.
pub(super) const TIMER: &str = "icefield-upgrade";

/// The replacement of the program on one machine.
///
/// Before the program is replaced, a timer is started on the machine that puts the old one back. So the machine goes back even if
/// whoever began the upgrade is gone, or can no longer reach it.
#[derive(Debug, Clone)]
pub struct Replacement {
    /// The machine.
    pub shell: Shell,
    /// The units that run the program.
    pub units: Vec<&'static str>,
}

impl Replacement {
    /// Copies the new program to the machine, beside the old one, and notes the old one as that to go back to.
    ///
    /// # Errors
    /// It does not arrive, or does not run there. Nothing has changed then.
    pub fn stage(&self, program: &Program) -> io::Result<()> {
        program.stage(&self.shell)?;
        // While the timer of an interrupted upgrade runs, the last good program is the previous one already.
        self.shell
            .run(&format!(
                "systemctl -q is-active {TIMER}.timer || [ {PROGRAM} -ef {PROGRAM}.previous ] ||
            ln -f {PROGRAM} {PROGRAM}.previous"
            ))
            .map(drop)
    }

    /// Restarts the units with the staged program. Without [`confirm`](Self::confirm), that is undone after `limit`.
    ///
    /// # Errors
    /// The machine cannot be reached, or a step fails.
    pub fn switch(&self, limit: Duration) -> io::Result<()> {
        let script = format!(
            "systemctl stop {TIMER}.timer 2>/dev/null || true
            systemd-run -q --collect --unit {TIMER} --on-active {} --timer-property AccuracySec=1s sh -ec {}
            mv {PROGRAM}.new {PROGRAM}
            systemctl restart {}",
            limit.as_secs().max(1),
            quoted(&self.undo()),
            self.units.join(" ")
        );
        self.shell.run(&script).map(drop)
    }

    /// Returns the process ids of the units as one text, which changes whenever one of them restarts; `None` if one does not run.
    ///
    /// # Errors
    /// The machine cannot be reached.
    pub fn processes(&self) -> io::Result<Option<String>> {
        let ids = self.shell.run(&format!("systemctl show -P MainPID {}", self.units.join(" ")))?;
        Ok(ids.split_whitespace().all(|id| id != "0").then_some(ids))
    }

    /// Keeps the new program.
    ///
    /// # Errors
    /// The machine cannot be reached, or has gone back already.
    pub fn confirm(&self) -> io::Result<()> {
        let script = format!(
            "systemctl stop {TIMER}.timer 2>/dev/null || true
            if [ {PROGRAM} -ef {PROGRAM}.previous ]; then echo 'the upgrade was already rolled back automatically' >&2; exit 1; fi"
        );
        self.shell.run(&script).map(drop)
    }

    /// Restarts the units with the program that they had before [`switch`](Self::switch).
    ///
    /// # Errors
    /// The machine cannot be reached, or a step fails.
    pub fn roll_back(&self) -> io::Result<()> {
        self.shell.run(&format!("systemctl stop {TIMER}.timer 2>/dev/null || true\n{}", self.undo())).map(drop)
    }

    fn undo(&self) -> String {
        format!(
            "[ {PROGRAM} -ef {PROGRAM}.previous ] || {{ ln -f {PROGRAM}.previous {PROGRAM}.back; mv {PROGRAM}.back {PROGRAM}; }}
            systemctl restart {}",
            self.units.join(" ")
        )
    }
}
