//! The bubblewrap arguments, which determine what a sandbox sees of the host.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use rustix::process::geteuid;

use super::network::{BuildNetwork, RESOLVER};
use super::{FIRST_UID, Network, Sandbox};

/// The host's binary and library directories. Some are symlinks.
const SYSTEM_DIRS: [&str; 7] = ["/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"];

/// The parts of `/etc` that programs need. The rest may have secrets.
const ETC_ALLOWLIST: [&str; 13] = [
    "alternatives",
    "ca-certificates",
    "containers/policy.json",
    "containers/registries.conf",
    "containers/registries.conf.d",
    "group",
    "hosts",
    "ld.so.cache",
    "nsswitch.conf",
    "passwd",
    "pki/ca-trust",
    "pki/tls/certs",
    "ssl/certs",
];

const NIX_STORE: &str = "/nix/store";

/// Prepares the directories, and returns the bubblewrap command without the inner command. It joins `own`, if there is one.
pub(super) fn command(sandbox: &Sandbox<'_>, own: Option<&BuildNetwork>) -> io::Result<Command> {
    let is_root = geteuid().is_root();
    for directory in [sandbox.work, sandbox.scratch] {
        fs::create_dir_all(directory)?;
        if is_root {
            std::os::unix::fs::chown(directory, Some(FIRST_UID), Some(FIRST_UID))?;
        }
    }
    let mut layout = Layout(own.map_or_else(|| Command::new("bwrap"), |network| network.command("bwrap")));
    layout.0.env_clear().env("PATH", &sandbox.settings.search_path).envs(sandbox.settings.variables.iter().cloned());
    layout.add(["--unshare-pid", "--unshare-ipc", "--unshare-uts", "--unshare-cgroup-try", "--hostname", "build"]);
    // The entry point needs these capabilities, and then drops them.
    layout.add(["--die-with-parent", "--new-session", "--cap-add", "ALL"]);
    if !is_root {
        layout.add(["--unshare-user", "--uid", "0", "--gid", "0"]);
    }
    if sandbox.access.is_none() || sandbox.settings.network == Network::None {
        layout.add(["--unshare-net"]);
    }
    layout.add(["--proc", "/proc", "--dev", "/dev", "--ro-bind", "/sys", "/sys"]);
    for directory in ["/dev/shm", "/run"] {
        layout.add(["--perms", "1777", "--size", "16777216", "--tmpfs", directory]);
    }
    layout.bind("--bind", sandbox.scratch, "/tmp");
    layout.bind("--bind", sandbox.scratch, "/var/tmp");
    layout.bind("--bind", sandbox.work, "/work");
    layout.bind("--ro-bind", sandbox.source, "/source");
    layout.bind("--ro-bind", &sandbox.settings.program, Sandbox::PROGRAM);
    layout.programs(&sandbox.settings.search_path)?;
    for path in
        ETC_ALLOWLIST.iter().map(|name| Path::new("/etc").join(name)).chain(sandbox.settings.readable.iter().cloned())
    {
        layout.bind("--ro-bind-try", &path, &path);
    }
    let mut resolver = PathBuf::from("/etc/resolv.conf");
    if own.is_some() {
        resolver = sandbox.scratch.with_extension("resolver");
        fs::write(&resolver, format!("nameserver {RESOLVER}\n"))?;
    }
    layout.bind("--ro-bind-try", &resolver, "/etc/resolv.conf");
    layout.add([
        "--setenv",
        "HOME",
        "/work",
        "--setenv",
        "TMPDIR",
        "/tmp",
        "--chdir",
        "/tmp",
        "--remount-ro",
        "/",
        "--",
    ]);
    Ok(layout.0)
}

struct Layout(Command);

impl Layout {
    fn add<const N: usize>(&mut self, arguments: [&str; N]) {
        self.0.args(arguments);
    }

    fn bind(&mut self, kind: &str, outside: &Path, inside: impl AsRef<Path>) {
        // Otherwise only root could traverse its parent directories.
        let inside = inside.as_ref();
        for directory in inside.ancestors().skip(1).collect::<Vec<_>>().into_iter().rev().skip(1) {
            self.0.args(["--perms", "0755", "--dir"]).arg(directory);
        }
        self.0.arg(kind).arg(outside).arg(inside);
    }

    /// Bind-mounts the host's binary directories, and restricts `PATH` to the entries of `search_path` inside them.
    fn programs(&mut self, search_path: &OsStr) -> io::Result<()> {
        for directory in SYSTEM_DIRS {
            match fs::read_link(directory) {
                Ok(target) => drop(self.0.arg("--symlink").arg(target).arg(directory)),
                Err(_) => self.add(["--ro-bind-try", directory, directory]),
            }
        }
        let directories =
            std::env::split_paths(search_path).chain(["/usr/sbin", "/usr/bin", "/sbin", "/bin"].map(PathBuf::from));
        let is_inside =
            |directory: &PathBuf| SYSTEM_DIRS.iter().chain([&NIX_STORE]).any(|top| directory.starts_with(top));
        let directories: Vec<PathBuf> =
            directories.filter_map(|directory| fs::canonicalize(directory).ok()).filter(is_inside).collect();
        if directories.iter().any(|directory| directory.starts_with(NIX_STORE)) {
            self.bind("--ro-bind", Path::new(NIX_STORE), NIX_STORE);
            // On NixOS, the files in /etc/ssl are links to these.
            self.bind("--ro-bind-try", Path::new("/etc/static/ssl"), "/etc/static/ssl");
        }
        self.0.args(["--setenv", "PATH"]).arg(std::env::join_paths(directories).map_err(io::Error::other)?);
        Ok(())
    }
}
