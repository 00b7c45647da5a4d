//! Section 1: files that hold keys and tokens.

use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::program::Role;
use super::{Daemon, Finding, Outcome};

/// The group and other permission bits.
const NON_OWNER_BITS: u32 = 0o077;
/// The group and other execute bits, which services need to traverse to their own files.
const TRAVERSE_BITS: u32 = 0o011;

/// Checks the files of `programs`, the data directories `also`, and this user's login file.
pub(crate) fn check(programs: &[Daemon], also: &[PathBuf], login: Option<&Path>) -> Vec<Finding> {
    let mut directories: Vec<PathBuf> = programs.iter().filter_map(Daemon::data).chain(also.iter().cloned()).collect();
    directories.sort();
    directories.dedup();
    if directories.is_empty() {
        let reason = "no Icefield server or agent found; run this as root, or pass its directory with --data";
        return vec![Finding::skipped("1", "Key files are private", reason), login_file(login)];
    }
    vec![
        data_directories(&directories),
        keys(&directories),
        admin_token(&directories),
        tokens_on_command_lines(programs),
        token_files(programs),
        login_file(login),
    ]
}

fn data_directories(directories: &[PathBuf]) -> Finding {
    let is_open = |directory: &PathBuf| {
        let open = fs::metadata(directory).ok()?.permissions().mode() & NON_OWNER_BITS & !TRAVERSE_BITS;
        (open != 0).then(|| format!("{} can be listed or written by others ({})", directory.display(), mode(directory)))
    };
    Finding::new(
        "1.1",
        "Data directories are private",
        Outcome::Fail,
        directories.iter().filter_map(is_open).collect(),
        "chmod go-rw DIRECTORY",
    )
}

fn keys(directories: &[PathBuf]) -> Finding {
    let mut open = Vec::new();
    for directory in directories {
        for (path, metadata) in files(directory).chain(files(&directory.join("network"))) {
            if metadata.permissions().mode() & NON_OWNER_BITS != 0 && holds_keys(&path) {
                open.push(format!("{} is readable by others ({})", path.display(), mode(&path)));
            }
        }
    }
    Finding::new("1.2", "Keys are readable only by their owner", Outcome::Fail, open, "chmod 600 FILE")
}

/// Returns true for files with private keys, or with state that is just as secret.
fn holds_keys(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let named =
        ["identity.pem", "joining.pem", "secrets.key", "wireguard.key", "founding.json", "admin-token", "snapshot"];
    named.contains(&&*name) || name.starts_with("log-")
}

fn admin_token(directories: &[PathBuf]) -> Finding {
    let left = directories.iter().map(|directory| directory.join("admin-token")).filter(|path| path.exists());
    Finding::new(
        "1.3",
        "The initial admin token was removed from its server",
        Outcome::Warn,
        left.map(|path| format!("{} still exists", path.display())).collect(),
        "log in with it (icefield login URL < FILE), then delete the file",
    )
}

fn tokens_on_command_lines(programs: &[Daemon]) -> Finding {
    let given = |program: &&Daemon| program.arguments.iter().any(|word| word.contains("icefield-join."));
    Finding::new(
        "1.4",
        "No token is exposed on a command line",
        Outcome::Fail,
        programs
            .iter()
            .filter(given)
            .map(|program| format!("{} has a token in its arguments", program.name()))
            .collect(),
        "use @FILE instead; no token is needed after joining",
    )
}

fn token_files(programs: &[Daemon]) -> Finding {
    let mut open = Vec::new();
    for program in programs {
        let option = if program.role == Role::Server { "--token" } else { "--join" };
        let named = program.option(option).filter_map(|value| value.strip_prefix('@')).map(PathBuf::from);
        let exposed =
            |path: &PathBuf| fs::metadata(path).is_ok_and(|data| data.permissions().mode() & NON_OWNER_BITS != 0);
        let line = |path: PathBuf| format!("{} is readable by others ({})", path.display(), mode(&path));
        open.extend(named.filter(exposed).map(line));
    }
    Finding::new(
        "1.5",
        "Token files are readable only by their owner",
        Outcome::Fail,
        open,
        "chmod 600 FILE, or delete it: a join token is needed once",
    )
}

fn login_file(login: Option<&Path>) -> Finding {
    const TITLE: &str = "Your login file is readable only by you";
    let Some(path) = login.filter(|path| path.exists()) else {
        return Finding::skipped("1.6", TITLE, "this user is not logged in");
    };
    let own = rustix::process::geteuid().as_raw();
    let wrong =
        fs::metadata(path).is_ok_and(|data| data.permissions().mode() & NON_OWNER_BITS != 0 || data.uid() != own);
    let details = wrong.then(|| format!("{} is readable by others ({})", path.display(), mode(path)));
    Finding::new("1.6", TITLE, Outcome::Fail, details.into_iter().collect(), "chmod 600 FILE")
}

/// Returns the files directly in `directory`; none if it cannot be read.
fn files(directory: &Path) -> impl Iterator<Item = (PathBuf, Metadata)> {
    let entries = fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
}

fn mode(path: &Path) -> String {
    fs::metadata(path).map_or_else(|_| "?".into(), |data| format!("{:04o}", data.permissions().mode() & 0o7777))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(findings: &[Finding]) -> Vec<&str> {
        findings.iter().filter(|one| matches!(one.outcome, Outcome::Fail | Outcome::Warn)).map(|one| one.id).collect()
    }

    #[test]
    fn open_files_are_found_and_closed_ones_pass() {
        let directory = tempfile::tempdir().unwrap();
        let set = |name: &str, mode| {
            let path = directory.path().join(name);
            fs::write(&path, "x").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            path
        };
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o711)).unwrap();
        let login = set("contexts.json", 0o600);
        set("identity.pem", 0o600);
        set("notes", 0o644);
        let token = format!("@{}", set("token", 0o600).display());
        let data = directory.path().to_str().unwrap();
        let program = Daemon::sample(Role::Agent, &["agent", "--data", data, "--join", &token]);
        assert_eq!(failed(&check(std::slice::from_ref(&program), &[], Some(&login))), [""; 0]);

        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        set("contexts.json", 0o644);
        set("log-1", 0o640);
        set("admin-token", 0o600);
        set("token", 0o644);
        assert_eq!(failed(&check(&[program], &[], Some(&login))), ["1.1", "1.2", "1.3", "1.5", "1.6"]);
        let spoken = Daemon::sample(Role::Agent, &["agent", "--data", "/nowhere", "--join", "icefield-join.abc"]);
        assert_eq!(failed(&check(&[spoken], &[], None)), ["1.4"]);
        assert_eq!(check(&[], &[], None)[0].outcome, Outcome::Skipped, "nothing was looked at");
    }
}
