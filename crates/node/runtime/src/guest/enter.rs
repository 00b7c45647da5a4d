use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{Gid, Uid};
use rustix::process::{Pid, Signal, chroot, ioctl_tiocsctty, kill_process_group, setsid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use super::{GuestProgram, GuestSpec, GuestTask, IMAGE_MOUNT_POINT, read_spec};
use crate::context::Context as _;
use crate::launch::{pack, unpack};

/// The default `PATH` for images that set none.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a task with the replica's root, user and environment. Returns the exit status, unless it execs.
pub(super) fn enter(task: GuestTask) -> io::Result<i32> {
    let spec = read_spec()?;
    setsid()?;
    // The task also runs with the inherited score.
    let _ = fs::write("/proc/self/oom_score_adj", "0");
    if io::stdin().is_terminal() {
        ioctl_tiocsctty(io::stdin())?;
    }
    let join = || spec.program.as_ref().map(join_image).transpose();
    match task {
        GuestTask::Program => {
            // The duplicate is closed on exec; see `init::start`.
            let mut errors = File::from(io::stdin().as_fd().try_clone_to_owned()?);
            let arguments = spec.program.as_ref().map_or(&[][..], |program| &program.arguments);
            let Err(error) = join().and_then(|user| exec_program(&spec, user, arguments, Stdio::null()));
            write!(errors, "{error}").map(|()| 1)
        }
        GuestTask::Command(words) => exec_program(&spec, join()?, &words, Stdio::inherit()).map(|never| match never {}),
        GuestTask::Pack(path) => join().map(|_| pack(path.as_ref())),
        GuestTask::Unpack(path) => join().map(|_| unpack(path.as_ref())),
    }
}

/// Sends a signal to all processes except PID 1 and this one.
pub(super) fn signal_all(signal: Signal) {
    // This is `kill(-1)`, which signals all processes.
    let _ = kill_process_group(Pid::INIT, signal);
}

fn join_image(program: &GuestProgram) -> io::Result<ImageUser> {
    chroot(IMAGE_MOUNT_POINT)?;
    let directory = Path::new("/").join(program.exec_context.workdir().unwrap_or(program.workdir.as_ref()));
    std::env::set_current_dir(&directory).context(format_args!("enter {}", directory.display()))?;
    // The limits of the guest's kernel are not the operator's, so the declared ones can be higher.
    program.exec_context.apply_without_ceiling().map_err(io::Error::other)?;
    let user = ImageUser::find(&program.user)?;
    let uid = Uid::from_raw(user.uid);
    let gid = Gid::from_raw(user.gid);
    if io::stdin().is_terminal() {
        rustix::fs::fchown(io::stdin(), Some(uid), None)?;
    }
    set_thread_groups(&user.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    set_thread_res_gid(gid, gid, gid)?;
    set_thread_res_uid(uid, uid, uid)?;
    Ok(user)
}

fn exec_program(
    spec: &GuestSpec,
    user: Option<ImageUser>,
    words: &[String],
    input: Stdio,
) -> io::Result<std::convert::Infallible> {
    let (name, arguments) = words.split_first().ok_or_else(|| io::Error::other("the command is empty"))?;
    let mut command = Command::new(name);
    if let (Some(program), Some(user)) = (&spec.program, user) {
        command.env_clear().env("PATH", PATH).env("HOME", user.home).env("HOSTNAME", &spec.host_name);
        if io::stdin().is_terminal()
            && let Ok(term) = std::env::var("TERM")
        {
            command.env("TERM", term);
        }
        command.envs(program.image_env.iter().filter_map(|line| line.split_once('=')));
    }
    command.envs(spec.variables.iter().map(|(name, value)| (name, value.as_str())));
    Err(command.args(arguments).stdin(input).exec()).context(format_args!("execute {name}"))
}

/// A user of an image.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ImageUser {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    groups: Vec<u32>,
    home: String,
}

impl ImageUser {
    /// Looks up `USER` or `USER:GROUP` in the files below the current root. An empty string stands for root.
    pub(super) fn find(text: &str) -> io::Result<Self> {
        // An image need not have these files.
        let read = |file: &str| icefield_fs::read_lossy(file).unwrap_or_default();
        Self::parse(text, &read("/etc/passwd"), &read("/etc/group"))
    }

    /// Looks it up in the contents of `passwd` and `group`.
    pub(crate) fn parse(text: &str, users: &str, groups: &str) -> io::Result<Self> {
        let (user, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
        let user = if user.is_empty() { "0" } else { user };
        let field = |line: &str, at: usize| line.split(':').nth(at).unwrap_or_default().to_owned();
        let number = |line: &str, at: usize| field(line, at).parse::<u32>().ok();
        let find = |file: &str, name: &str| {
            file.lines().find(|line| field(line, 0) == name || field(line, 2) == name).map(str::to_owned)
        };
        let missing = |what: &str, name: &str| io::Error::other(format!("its image has no {what} {name}"));
        let entry = find(users, user).unwrap_or_default();
        let uid = number(&entry, 2).or(user.parse().ok()).ok_or_else(|| missing("user", user))?;
        let gid = match group {
            Some(name) => {
                let listed = find(groups, name).and_then(|line| number(&line, 2));
                listed.or(name.parse().ok()).ok_or_else(|| missing("group", name))?
            }
            None => number(&entry, 3).unwrap_or(0),
        };
        let name = field(&entry, 0);
        let is_member =
            |line: &&str| group.is_none() && !name.is_empty() && field(line, 3).split(',').any(|one| one == name);
        let groups = groups.lines().filter(is_member).filter_map(|line| number(line, 2)).collect();
        Ok(Self {
            uid,
            gid,
            groups,
            home: Some(field(&entry, 5)).filter(|home| !home.is_empty()).unwrap_or("/".into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_as_in_a_container() {
        let users = "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:/bin/sh\n";
        let find =
            |text| ImageUser::parse(text, users, "web:x:34:\nlogs:x:4:root,web\n").map_err(|error| error.to_string());
        let user =
            |uid, gid, groups: &[u32], home: &str| Ok(ImageUser { uid, gid, groups: groups.into(), home: home.into() });
        assert_eq!(find(""), user(0, 0, &[4], "/root"));
        assert_eq!(find("33"), user(33, 34, &[4], "/srv"));
        assert_eq!(find("web:logs"), user(33, 4, &[], "/srv"));
        assert_eq!(find("1000:1001"), user(1000, 1001, &[], "/"));
        assert_eq!(find("nobody"), Err("its image has no user nobody".into()));
    }
}
