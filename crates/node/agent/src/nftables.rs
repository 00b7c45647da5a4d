use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use icefield_runtime::driver::sandbox::run_tool;
use rustix::fs::{MemfdFlags, memfd_create};

/// Runs an `nft` script as one transaction. It blocks.
pub(crate) fn apply(nft: &Path, script: &str) -> io::Result<()> {
    let mut file = File::from(memfd_create("rules", MemfdFlags::CLOEXEC)?);
    file.write_all(script.as_bytes())?;
    file.rewind()?;
    run_tool(Command::new(nft).args(["-f", "-"]).stdin(file), Duration::from_secs(20))
}
