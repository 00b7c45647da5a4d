//! The release of code that a long-running process needed only to start.
//!
//! An agent shares its program file with servers and all commands. The kernel maps at least 64 KiB of the file around each
//! instruction that runs, so after the start, most of an agent's resident memory is code that it will not run again. The loader
//! has also read megabytes of relocations.

use std::ffi::c_void;
use std::io;
use std::time::Duration;

use procfs::process::{MMPermissions, MMapPath, MemoryMap, Process};
use rustix::mm::{Advice, madvise};

/// The time in which an agent usually has joined, got its plan and started its replicas.
const STARTUP: Duration = Duration::from_secs(10);

/// Unmaps the pages of the program's code and constants once, when the start is over. They stay in the page cache until the kernel needs the
/// memory, and those that are needed again are mapped again.
pub(crate) async fn release_later() {
    tokio::time::sleep(STARTUP).await;
    if let Err(error) = release() {
        tracing::debug!(%error, "the code of the start stays in memory");
    }
}

#[expect(unsafe_code, reason = "no library offers this call for memory that it has not mapped itself")]
fn release() -> io::Result<()> {
    for MemoryMap { address: (start, end), .. } in unchanged_parts()? {
        // SAFETY: the range is a read-only mapping of the program's file, which lasts as long as the process. None of its pages was
        // written to, so the kernel reads the same bytes from the file again.
        unsafe { madvise(start as *mut c_void, (end - start) as usize, Advice::LinuxDontNeed) }?;
    }
    Ok(())
}

/// Returns the read-only mappings of the program's file that have no relocations: its code, and its constants with the loader's tables.
fn unchanged_parts() -> io::Result<Vec<MemoryMap>> {
    let maps = Process::myself().and_then(|process| process.smaps()).map_err(io::Error::other)?;
    let code = maps.iter().find(|map| (map.address.0..map.address.1).contains(&(release as *const () as u64)));
    let file = code.map(|code| code.pathname.clone()).filter(|name| matches!(name, MMapPath::Path(_)));
    let file = file.ok_or(io::ErrorKind::NotFound)?;
    let is_unchanged = |map: &MemoryMap| {
        !map.perms.contains(MMPermissions::WRITE)
            && ["Anonymous", "Swap"].iter().all(|written| map.extension.map.get(*written) == Some(&0))
    };
    Ok(maps.into_iter().filter(|map| map.pathname == file && is_unchanged(map)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;

    fn resident_code() -> u64 {
        unchanged_parts().unwrap().iter().map(|map| map.extension.map["Rss"]).sum()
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
