use std::io;
use std::io::Stdin;

use icefield_api::{TerminalRequest, WindowSize};
use icefield_command::environment::variable;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

/// A guard that keeps the terminal in raw mode, and restores it on drop.
#[derive(Debug)]
pub(crate) struct RawTerminal {
    terminal: Stdin,
    before: Termios,
}

impl RawTerminal {
    /// Enters raw mode, in which Ctrl-C is forwarded too.
    pub(crate) fn enter() -> io::Result<Self> {
        let terminal = io::stdin();
        let before = tcgetattr(&terminal)?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(&terminal, OptionalActions::Flush, &raw)?;
        Ok(Self { terminal, before })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // If this fails, the terminal is gone.
        let _ = tcsetattr(&self.terminal, OptionalActions::Drain, &self.before);
    }
}

/// Returns the size of this process's terminal.
pub(super) fn window_size() -> WindowSize {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => WindowSize { columns: size.ws_col, rows: size.ws_row },
        _ => WindowSize { columns: 80, rows: 24 },
    }
}

/// Describes the local terminal for the remote TTY.
pub(super) fn describe() -> TerminalRequest {
    let term = variable("TERM").map(|term| term.to_string_lossy().into_owned());
    TerminalRequest { size: window_size(), term }
}
