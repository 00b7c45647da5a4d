//! The standard input as the source `-`. It is kept in memory, because its content decides whether an add-on must read it.

use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::process::Stdio;
use std::sync::OnceLock;

use icefield_command::CommandError;

use crate::platform::MAX_INPUT_SIZE;

static TEXT: OnceLock<String> = OnceLock::new();

/// Returns the whole input. Fails if it is not UTF-8, or exceeds [`MAX_INPUT_SIZE`].
pub(crate) fn text() -> Result<&'static str, CommandError> {
    if let Some(text) = TEXT.get() {
        return Ok(text);
    }
    let text = io::read_to_string(io::stdin().lock().take(MAX_INPUT_SIZE as u64 + 1))
        .map_err(|error| CommandError::caused_by("cannot read -", &error))?;
    if text.len() > MAX_INPUT_SIZE {
        return Err(CommandError::new(format!("the input exceeds {MAX_INPUT_SIZE} bytes")));
    }
    Ok(TEXT.get_or_init(|| text))
}

/// Returns a copy of the input for another process; `None` if [`text`] has not consumed it.
pub(crate) fn replay() -> io::Result<Option<Stdio>> {
    let Some(text) = TEXT.get() else { return Ok(None) };
    #[cfg(target_os = "linux")]
    let file = std::fs::File::from(rustix::fs::memfd_create("stdin", rustix::fs::MemfdFlags::CLOEXEC)?);
    #[cfg(not(target_os = "linux"))]
    let file = tempfile::tempfile()?;
    file.write_all_at(text.as_bytes(), 0)?;
    Ok(Some(file.into()))
}
