//! Keeps the agent first in the host's `resolv.conf`, so that processes outside sandboxes can resolve service names.
//!
//! The other name servers stay. While the agent is down, queries to its loopback address fail immediately, and resolvers fall back to the
//! next server. If that file names the stub of systemd-resolved, which owns it, it is left alone: see [`super::resolved`].

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tokio::task::spawn_blocking;

use super::resolved;
use crate::outbox::Outbox;

/// The interval between checks. DHCP clients rewrite the file at each renewal of their lease.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps `own` the first name server in the file at `path`, and tells the agent's loop whenever that begins or ceases to fail.
pub(crate) async fn maintain_nameserver_entry(
    path: PathBuf,
    own: SocketAddr,
    tool_path: String,
    events: Outbox<Option<String>>,
) {
    let mut reported = None;
    let mut is_routed = false;
    loop {
        let file = path.clone();
        let tool_path = tool_path.clone();
        let registered = spawn_blocking(move || {
            register(&file, own).map_err(|error| format!("cannot add {own} to {}: {error}", file.display()))?;
            resolved::route_service_names(own.ip(), &tool_path, is_routed)
                .map_err(|error| format!("cannot add {own} to systemd-resolved: {error}"))
        });
        let Ok(registered) = registered.await else { return };
        is_routed = registered == Ok(true);
        let problem = registered.err().map(|error| format!("host processes cannot resolve service names: {error}"));
        if problem != reported {
            if let Some(problem) = &problem {
                tracing::warn!("{problem}");
            }
            reported = problem;
            events.send(reported.clone());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn register(path: &Path, own: SocketAddr) -> io::Result<()> {
    if own.port() != 53 {
        return Err(io::Error::other(
            "the agent's DNS server needs port 53, so stop any other DNS server there, and restart the agent",
        ));
    }
    if !path.is_symlink() && !path.try_exists()? {
        icefield_fs::write_public(path, b"")?;
    }
    // With resolvconf or systemd-resolved, it is a link that must stay one.
    let target = fs::canonicalize(path)?;
    match with_primary_nameserver(&fs::read_to_string(&target)?, own.ip()) {
        Some(text) => icefield_fs::write_public(&target, text.as_bytes()),
        None => Ok(()),
    }
}

/// Returns `text` with `own` as the first name server and without the `rotate` option; `None` if nothing needs to change.
fn with_primary_nameserver(text: &str, own: IpAddr) -> Option<String> {
    let own = format!("nameserver {own}");
    let is_server = |line: &&str| line.starts_with("nameserver");
    // Also while resolved is stopped: it would later adopt the agent, which forwards to it.
    if text.lines().find(is_server) == Some("nameserver 127.0.0.53") {
        return None;
    }
    let ordered: Vec<String> = text.lines().map(without_rotate).collect();
    if text.lines().find(is_server) == Some(&own) && text.lines().eq(&ordered) {
        return None;
    }
    let mut lines: Vec<&str> = ordered.iter().map(String::as_str).filter(|line| *line != own).collect();
    // Without any name server, resolvers ask the local one.
    if !lines.iter().any(is_server) {
        lines.push("nameserver 127.0.0.1");
    }
    // Programs that manage the file recognise it by its first comment.
    let first = lines.iter().position(is_server)?;
    lines.insert(first, &own);
    Some(lines.join("\n") + "\n")
}

fn without_rotate(line: &str) -> String {
    if !line.starts_with("options") {
        return line.to_owned();
    }
    line.split_whitespace().filter(|option| *option != "rotate").collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agent_becomes_the_first_name_server_and_all_else_stays() {
        let directory = tempfile::tempdir().unwrap();
        let [link, target] = ["resolv.conf", "stub.conf"].map(|name| directory.path().join(name));
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let registered = "# DHCP\nsearch lan\nnameserver 127.0.0.77\nnameserver 9.9.9.9\n";
        for (before, after) in [
            ("# DHCP\nsearch lan\nnameserver 9.9.9.9", registered),
            ("# DHCP\nsearch lan\nnameserver 9.9.9.9\nnameserver 127.0.0.77\n", registered),
            (registered, registered),
            ("nameserver 127.0.0.53\n", "nameserver 127.0.0.53\n"),
            (&format!("{registered}options rotate edns0\n"), &format!("{registered}options edns0\n")),
            ("", "nameserver 127.0.0.77\nnameserver 127.0.0.1\n"),
        ] {
            fs::write(&target, before).unwrap();
            register(&link, ([127, 0, 0, 77], 53).into()).unwrap();
            assert_eq!(fs::read_to_string(&target).unwrap(), after);
            assert!(link.is_symlink());
        }
        fs::remove_file(&link).unwrap();
        register(&link, ([127, 0, 0, 77], 53).into()).unwrap();
        assert!(fs::read_to_string(&link).unwrap().starts_with("nameserver 127.0.0.77\n"));
    }
}
