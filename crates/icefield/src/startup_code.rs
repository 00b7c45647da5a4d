//! The release of code that a long-running process needed only to start.
//!
//! An agent shares its program file with servers and all commands. The kernel maps at least 64 KiB of the file around each
//! instruction that runs, so after the start, most of an agent's resident memory is code that it will not run again.

use std::ffi::c_void;
use std::io;
use std::time::Duration;

use procfs::process::{MMPermissions, MMapPath, MemoryMap, Process};
use rustix::mm::{Advice, madvise};

/// The time in which an agent usually has joined, got its plan and started its replicas.
const STARTUP: Duration = Duration::from_secs(10);

/// Unmaps the pages of the program's code once, when the start is over. They stay in the page cache until the kernel needs the
/// memory, and those that run again are mapped again.
pub(crate) async fn release_later() {
    tokio::time::sleep(STARTUP).await;
    if let Err(error) = release() {
        tracing::debug!(%error, "the code of the start stays in memory");
    }
}

#[expect(unsafe_code, reason = "no library offers this call for memory that it has not mapped itself")]
fn release() -> io::Result<()> {
    let maps = Process::myself().and_then(|process| process.maps()).map_err(io::Error::other)?;
    let (start, end) = maps.into_iter().find(is_own_code).ok_or(io::ErrorKind::NotFound)?.address;
    // SAFETY: the range is a read-only mapping of the program's file, which lasts as long as the process. Code has no
    // relocations, so the kernel reads the same bytes from the file again.
    unsafe { madvise(start as *mut c_void, (end - start) as usize, Advice::LinuxDontNeed) }?;
    Ok(())
}

/// Returns true if `map` is a read-only mapping of a file and contains this program's code.
fn is_own_code(map: &MemoryMap) -> bool {
    let (start, end) = map.address;
    (start..end).contains(&(release as *const () as u64))
        && map.perms == MMPermissions::READ | MMPermissions::EXECUTE | MMPermissions::PRIVATE
        && matches!(map.pathname, MMapPath::Path(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;

    fn resident_code() -> u64 {
        let maps = Process::myself().unwrap().smaps().unwrap();
        maps.into_iter().find(is_own_code).unwrap().extension.map["Rss"]
    }

    #[test]
    fn released_code_leaves_the_memory_and_runs_again() {
        let help = || <Cli as clap::CommandFactory>::command().render_long_help().to_string();
        // Other tests map code at the same time, so a single attempt may show nothing.
        let shrinks = (0..20).any(|_| {
            let text = help();
            let before = resident_code();
            release().unwrap();
            let after = resident_code();
            assert_eq!(help(), text);
            after < before
        });
        assert!(shrinks);
    }
}
