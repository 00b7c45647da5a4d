//! The sandbox entry point. It runs with bubblewrap's capabilities, before any untrusted code.
//!
//! It puts the command into a user namespace of its own. There the command is root, as Nix and Podman expect, but can change
//! neither the sandbox's mounts nor its network.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use icefield_spec::PushPolicy;
use rustix::mount::{MountFlags, mount, mount_remount};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{
    LinkNameSpaceType, move_into_link_name_space, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};

use super::{FIRST_UID, UID_COUNT};

/// Returns the arguments of [`enter_sandbox`] that come before the command.
pub(super) fn arguments(policy: &PushPolicy) -> Vec<String> {
    /// The address space that runtimes reserve without using it. The watchdog measures what is used.
    const RESERVED: u64 = 4 << 30;
    vec![
        (if geteuid().is_root() { "users" } else { "user" }).into(),
        // One more than the limit, so that the watchdog can name the reason.
        format!("--nproc={}", policy.build_processes + 1),
        format!("--data={}", policy.build_memory.get().saturating_add(RESERVED)),
        format!("--fsize={}", policy.build_disk.get().saturating_mul(2)),
        "--core=0".into(),
        "--".into(),
    ]
}

/// Execs the sandboxed command. The process must be single-threaded. Returns only on failure.
pub fn enter_sandbox(mut arguments: impl Iterator<Item = OsString>) -> io::Error {
    let has_users = arguments.next().is_some_and(|word| word == "users");
    if let Err(error) = prepare(has_users) {
        return error;
    }
    let own_user: &[&str] = if has_users { &[] } else { &["--user", "--map-root-user"] };
    Command::new("unshare").args(own_user).args(["--mount", "--", "prlimit"]).args(arguments).exec()
}

fn prepare(has_users: bool) -> io::Result<()> {
    // Make the OOM killer prefer the build over a server.
    fs::write("/proc/self/oom_score_adj", "1000")?;
    rustix::process::nice(10)?;
    // Nix and Podman make namespaces of their own. Linux allows them a /proc only if no part of this one is hidden, and Podman
    // a /dev only if it may keep these flags.
    mount("proc", "/proc", "proc", MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC, None)?;
    mount_remount("/dev", MountFlags::BIND | MountFlags::RDONLY, "")?;
    // Podman 4 drops `nosuid` and `nodev` from the mount of a secret, so they must not be locked. A build can neither make devices nor
    // gain privileges. Without root this fails if the host has these flags, too.
    let _ = mount_remount("/work", MountFlags::BIND, "");
    if has_users {
        enter_user_namespace()?;
    }
    // The endpoint sets the limits now. Reading with a buffer would take input from the command.
    io::stdout().write_all(&[0]).and_then(|()| io::stdout().flush())?;
    rustix::io::read(io::stdin(), &mut [0_u8])?;
    Ok(())
}

/// Enters a new user namespace as its root, mapped to UIDs that own nothing on the host.
fn enter_user_namespace() -> io::Result<()> {
    // Only a process outside a user namespace can map more than one UID into it.
    let mut holder =
        Command::new("unshare").args(["--user", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (mut input, mut output) = holder.stdin.take().zip(holder.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(&[0]).and_then(|()| output.read_exact(&mut [0]))?;
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{}/{map}", holder.id()), format!("0 {FIRST_UID} {UID_COUNT}"))?;
    }
    let namespace = File::open(format!("/proc/{}/ns/user", holder.id()))?;
    drop(input);
    holder.wait()?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::User))?;
    set_thread_groups(&[])?;
    set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT)?;
    Ok(set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT)?)
}
