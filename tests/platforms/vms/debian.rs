//! Debian's packages, for the root file systems and kernels of guests.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::run;

const HOST_SOURCES: [&str; 2] = ["/etc/apt/sources.list.d/debian.sources", "/etc/apt/sources.list"];
const TRIXIE_SOURCE: &str =
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main";

/// A release of Debian.
#[derive(Clone, Copy)]
pub(crate) enum Release {
    /// That of the machine that runs the tests.
    Host,
    /// Debian 13.
    Trixie,
}

/// Returns a directory with installed packages, those they need, and Debian's essential ones: the root of a small machine.
pub(crate) fn installed(release: Release, packages: &str) -> PathBuf {
    unpack(release, "essential", packages)
}

/// Returns a directory with the files of packages and of those they need. None of their scripts has run.
pub(crate) fn extracted(release: Release, packages: &str) -> PathBuf {
    unpack(release, "extract", packages)
}

/// Keeps each directory in the target directory, because a download takes a minute.
fn unpack(release: Release, variant: &str, packages: &str) -> PathBuf {
    icefield_lab::require::root();
    icefield_lab::require::programs(&["mmdebstrap", "qemu-system-x86_64", "qemu-img", "mke2fs"]);
    let _lock = lock_cache();
    let host = fs::read_to_string("/etc/os-release").unwrap();
    let (suite, source) = match release {
        Release::Host => (
            host.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME=")).unwrap(),
            HOST_SOURCES.into_iter().find(|file| Path::new(file).exists()),
        ),
        Release::Trixie => ("trixie", Some(TRIXIE_SOURCE)),
    };
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{suite}-{variant}-{packages}"));
    if directory.exists() {
        return directory;
    }
    let unfinished = directory.with_extension("unfinished");
    let _ = fs::remove_dir_all(&unfinished);
    let mut command = Command::new("mmdebstrap");
    command.arg(format!("--variant={variant}")).arg(format!("--include={packages}"));
    command.args(["doc", "locale", "man"].map(|directory| format!("--dpkgopt=path-exclude=/usr/share/{directory}/*")));
    // An unfinished directory is never used, so nothing needs to outlast a power cut.
    command.arg("--dpkgopt=force-unsafe-io");
    command.arg(suite).arg(&unfinished).args(source);
    run(&mut command);
    fs::rename(&unfinished, &directory).unwrap();
    directory
}

/// Keeps other tests from changing the unpacked directories until the result is dropped.
pub(crate) fn lock_cache() -> fs::File {
    let file = fs::File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian.lock")).unwrap();
    file.lock().unwrap();
    file
}
