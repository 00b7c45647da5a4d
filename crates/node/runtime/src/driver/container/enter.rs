use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use icefield_cgroup::groups_of;
use procfs::net::TcpState;
use rustix::fs::{Gid, Mode, Uid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, LinkNameSpaceType, move_into_link_name_space, set_capabilities, set_thread_groups,
    set_thread_res_gid, set_thread_res_uid,
};

use super::INIT_PROCESS_FILE;
use super::one_off::{self, RunRecord};
use super::spec::ContainerSpec;
use crate::context::Context as _;
use crate::data::{ReplicaDir, record};
use crate::launch::{DEFERRED_ENV_PREFIX, Task, pack, unpack};
use crate::process::Process;

/// Runs a task in a running container, and returns the exit status.
pub(super) fn enter(container: &ContainerSpec, dirs: &ReplicaDir, task: &Task) -> io::Result<i32> {
    let podman = |subcommand| {
        let mut podman = container.podman.command();
        podman.args([subcommand, "--interactive", "--detach-keys="]).stdin(Stdio::inherit());
        if io::stdin().is_terminal() {
            let term = std::env::var(format!("{DEFERRED_ENV_PREFIX}TERM"));
            podman.arg("--tty").args(term.map(|term| format!("--env=TERM={term}")));
        }
        podman
    };
    match task {
        // Only the OCI runtime applies all of the container's restrictions, such as its seccomp filter.
        Task::Command(program, arguments) => {
            // Without a record, there is no container either, and Podman says so.
            let record = RunRecord::read(container).unwrap_or_default();
            let arguments =
                arguments.iter().map(|word| word.to_str().map_or(word.clone(), |word| record.fill_in(word).into()));
            Err(podman("exec").arg(&container.main.name).arg(program).args(arguments).exec()).context("start Podman")
        }
        Task::OneOff(overrides, arguments) => {
            one_off::run(podman("run"), container, dirs, overrides, arguments).map(|never| match never {})
        }
        // The image needs no `tar` for these.
        Task::Pack(path) => join_file_system(dirs).map(|()| pack(path)),
        Task::Unpack(path) => join_file_system(dirs).map(|()| unpack(path)),
    }
}

/// Returns the TCP addresses on which the programs of a container with its own network listen; `None` if no such container runs.
pub fn container_listeners(dirs: &ReplicaDir) -> Option<BTreeSet<SocketAddr>> {
    let init = record::read_or_warn::<Process>(&dirs.root().join(INIT_PROCESS_FILE)).filter(Process::is_alive)?;
    let init = procfs::process::Process::new(init.pid().try_into().ok()?).ok()?;
    // The second table is missing without IPv6.
    let sockets = init.tcp().ok()?.into_iter().chain(init.tcp6().unwrap_or_default());
    let addresses = sockets.filter(|socket| socket.state == TcpState::Listen).map(|socket| socket.local_address);
    Some(addresses.filter(|address| address.ip() != crate::network::resolver::CONTAINER_ADDRESS).collect())
}

/// Gives this process the file system, user and limits of the container's init process. It stays outside the container's PID namespace, so
/// nothing in the container can see it.
fn join_file_system(dirs: &ReplicaDir) -> io::Result<()> {
    let gone = || io::Error::other("the container has exited");
    let process = record::read_or_warn::<Process>(&dirs.root().join(INIT_PROCESS_FILE)).ok_or_else(gone)?;
    let pid = process.pid();
    let users = File::open(format!("/proc/{pid}/ns/user"))?;
    let mounts = File::open(format!("/proc/{pid}/ns/mnt"))?;
    let directory = fs::read_link(format!("/proc/{pid}/cwd"))?;
    for group in groups_of(pid) {
        // An agent that is not root may have no groups of its own.
        let _ = fs::write(group.join("cgroup.procs"), "0");
    }
    if users.metadata()?.ino() != fs::metadata("/proc/self/ns/user")?.ino() {
        move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User)).context("enter the container")?;
    }
    // The IDs are now relative to the user namespace. This also verifies that the PID was not reused.
    let credentials = process.credentials().ok_or_else(gone)?;
    move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount)).context("enter the container")?;
    let groups: Vec<Gid> = credentials.groups.into_iter().map(Gid::from_raw).collect();
    let user = Uid::from_raw(credentials.uid);
    let group = Gid::from_raw(credentials.gid);
    set_thread_groups(&groups)?;
    set_thread_res_gid(group, group, group)?;
    set_thread_res_uid(user, user, user)?;
    if user.is_root() {
        let kept = CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER;
        set_capabilities(
            None,
            CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() },
        )?;
    }
    rustix::process::umask(Mode::from_raw_mode(0o022));
    // The directory may have been deleted. Relative paths then begin at the root.
    let _ = std::env::set_current_dir(directory);
    Ok(())
}
