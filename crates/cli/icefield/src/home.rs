use std::path::PathBuf;

use crate::command_error::CommandError;
use crate::environment::variable;

/// Returns the directory for this user's state that belongs to no project: `$ICEFIELD_HOME`, else `$XDG_STATE_HOME/icefield`, else
/// `~/.local/state/icefield`.
pub(crate) fn home() -> Result<PathBuf, CommandError> {
    let directory = |name: &str| variable(name).map(PathBuf::from);
    directory("ICEFIELD_HOME")
        .or_else(|| directory("XDG_STATE_HOME").map(|state| state.join("icefield")))
        .or_else(|| directory("HOME").map(|home| home.join(".local/state/icefield")))
        .ok_or_else(|| {
            CommandError::new("neither ICEFIELD_HOME nor HOME is set").hint("set ICEFIELD_HOME to a directory")
        })
}
