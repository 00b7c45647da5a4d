use std::fs;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use icefield_spec::{Bytes, Cpu};

use super::hierarchy::{OwnCgroups, PARENT_CGROUP_NAME};
use super::runtime::cgroup_paths_in_v1_hierarchies;
use super::setting::{self, Setting};
use super::tasks::task_limit;

/// The cgroups that an agent can create for its replicas.
#[derive(Debug, Clone)]
pub struct Cgroups {
    unified: Option<PathBuf>,
    memory: Option<PathBuf>,
    cpu: Option<PathBuf>,
    missing: Option<String>,
}

impl Cgroups {
    /// Detects which cgroups can be created here. `instance` distinguishes this agent from others on the machine.
    pub fn detect(instance: &str) -> Self {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Self::within(OwnCgroups::parse(&text("/proc/self/mountinfo"), &text("/proc/self/cgroup")), instance)
    }

    fn within(own: OwnCgroups, instance: &str) -> Self {
        let mut reasons = Vec::new();
        if let Some(own) = &own.unified {
            match create_in_slice(own, instance).map_or_else(|| delegate(own, instance), Ok) {
                Ok(directory) => return Self { unified: Some(directory), memory: None, cpu: None, missing: None },
                Err(error) => reasons.push(error.to_string()),
            }
        }
        let mut take = |own: Option<PathBuf>, controller: &str| match own {
            Some(own) => match create_group(&own, instance) {
                Ok(directory) => {
                    // This only tests that the cgroup can be created: a node without replicas must leave nothing behind.
                    remove_empty_parents(&directory.join("group"));
                    Some(directory)
                }
                Err(error) => {
                    reasons.push(error.to_string());
                    None
                }
            },
            None => {
                reasons.push(format!("there is no {controller} controller"));
                None
            }
        };
        let memory = take(own.memory, "memory");
        let cpu = take(own.cpu, "cpu");
        let unlimited = match (&memory, &cpu) {
            (None, None) => Some("memory and CPU limits are"),
            (None, Some(_)) => Some("memory limits are"),
            (Some(_), None) => Some("CPU limits are"),
            (Some(_), Some(_)) => None,
        };
        let missing = unlimited.map(|what| format!("{what} not enforced: {}", reasons.join(", ")));
        Self { unified: None, memory, cpu, missing }
    }

    /// Returns which limits cannot be enforced and why, if any.
    pub fn missing(&self) -> Option<&str> {
        self.missing.as_deref()
    }

    /// Creates the cgroups of one replica. Returns their directories, the one that limits memory first. Without `memory`, it is unlimited.
    pub fn create(&self, replica: &str, cpu: Cpu, memory: Option<Bytes>) -> io::Result<Vec<PathBuf>> {
        let mut made = Vec::new();
        for (directory, settings) in self.settings(cpu, memory) {
            let group = directory.join(replica);
            // A cgroup left from the previous run is still charged for that run's memory.
            let _ = remove_with_subgroups(&group);
            if let Err(error) = create(&group, &settings) {
                made.push(group);
                Self::remove(&made);
                return Err(error);
            }
            made.push(group);
        }
        Ok(made)
    }

    /// Updates the limits of live cgroups from [`Self::create`].
    pub fn resize(&self, groups: &[PathBuf], cpu: Cpu, memory: Option<Bytes>) -> io::Result<()> {
        groups.iter().zip(self.settings(cpu, memory)).try_for_each(|(group, (_, settings))| write(group, &settings))
    }

    /// Returns the directory of each hierarchy that is used, with the settings for a cgroup in it.
    fn settings(&self, cpu: Cpu, memory: Option<Bytes>) -> impl Iterator<Item = (&PathBuf, Vec<Setting>)> {
        let wanted = [
            (&self.unified, setting::unified(cpu, memory, task_limit(memory))),
            (&self.memory, setting::memory(memory)),
            (&self.cpu, setting::cpu(cpu)),
        ];
        wanted.into_iter().filter_map(|(directory, settings)| Some((directory.as_ref()?, settings)))
    }

    /// Removes the cgroups of a replica whose processes have exited, and the agent's own cgroups above them if those are empty.
    pub fn remove(groups: &[PathBuf]) {
        let others = groups.first().map(|group| cgroup_paths_in_v1_hierarchies(group)).unwrap_or_default();
        for group in groups {
            if let Err(error) = remove_with_subgroups(group)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::debug!(group = %group.display(), %error, "cannot remove a cgroup");
            }
            remove_empty_parents(group);
        }
        // A runtime fails if the directories above are removed while it creates a cgroup, so they stay until the last replica is gone.
        let is_last = groups.first().and_then(|group| group.parent()).is_some_and(|above| !above.exists());
        for group in others {
            let _ = remove_with_subgroups(&group);
            if is_last {
                remove_empty_parents(&group);
            }
        }
    }
}

/// Removes a tree of cgroups. A container may have made their paths longer than `PATH_MAX`, but its depth is limited.
fn remove_with_subgroups(group: &Path) -> io::Result<()> {
    let directory = fs::File::open(group)?;
    for entry in fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            // If this fails, so does the removal of its parent.
            let _ = remove_with_subgroups(&entry.path());
        }
    }
    fs::remove_dir(group)
}

/// Removes the two parent directories of a cgroup, unless other replicas or agents still use them.
fn remove_empty_parents(group: &Path) {
    for above in group.ancestors().skip(1).take(2) {
        let _ = fs::remove_dir(above);
    }
}

/// Creates a directory and its parents. It retries, because another agent may remove an empty parent at any time.
pub(crate) fn create_directories(directory: &Path) -> io::Result<()> {
    const MAX_ATTEMPTS: u32 = 1_000;
    for _ in 1..MAX_ATTEMPTS {
        match fs::create_dir_all(directory) {
            // It was removed right after the attempt, or right before.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {}
            result => return result,
        }
    }
    fs::create_dir_all(directory)
}

fn create(group: &Path, settings: &[Setting]) -> io::Result<()> {
    create_directories(group)?;
    write(group, settings)
}

fn write(group: &Path, settings: &[Setting]) -> io::Result<()> {
    for Setting { file, value, required } in settings {
        let path = group.join(file);
        if let Err(error) = fs::write(&path, value)
            && *required
        {
            return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
        }
    }
    Ok(())
}

fn create_group(own: &Path, instance: &str) -> Result<PathBuf, CgroupError> {
    let directory = own.join(PARENT_CGROUP_NAME).join(instance);
    match create_directories(&directory) {
        Ok(()) => Ok(directory),
        Err(source) => Err(CgroupError::Create { directory, source }),
    }
}

/// Creates the agent's cgroups in the slice of its systemd service. Returns `None` if it is not a service, or lacks write access.
///
/// Below the service they would keep systemd from restarting the agent: a cgroup that delegates controllers cannot contain processes.
fn create_in_slice(own: &Path, instance: &str) -> Option<PathBuf> {
    let slice = own.parent()?;
    if own.extension().is_none_or(|kind| kind != "service") {
        return None;
    }
    let directory = create_group(slice, instance).ok()?;
    // It keeps the directories above from being removed with the last replica, which would lose their controllers.
    fs::create_dir_all(directory.join("agent")).ok()?;
    for above in [&slice.join(PARENT_CGROUP_NAME), &directory] {
        let controllers = above.join("cgroup.subtree_control");
        let _ = fs::write(&controllers, "+pids");
        fs::write(&controllers, "+memory +cpu").ok()?;
    }
    Some(directory)
}

/// Delegates controllers to the agent's cgroups. Because of the "no internal processes" rule of cgroup v2, the agent first moves into a
/// child cgroup.
fn delegate(own: &Path, instance: &str) -> Result<PathBuf, CgroupError> {
    let has = fs::read_to_string(own.join("cgroup.controllers")).unwrap_or_default();
    if !["memory", "cpu"].iter().all(|wanted| has.split_whitespace().any(|has| has == *wanted)) {
        return Err(CgroupError::NoControllers(own.to_owned()));
    }
    let directory = create_group(own, instance)?;
    let agent = directory.join("agent");
    let put = |path: PathBuf, text: &str| fs::write(&path, text).map_err(|error| (path, error));
    let moved = fs::create_dir_all(&agent).map_err(|error| (agent.clone(), error));
    moved
        .and_then(|()| put(agent.join("cgroup.procs"), "0"))
        .map(|()| {
            // Limits on tasks are optional: without the pids controller, the limit for each user still holds.
            for above in [own, &own.join(PARENT_CGROUP_NAME), &directory] {
                let _ = put(above.join("cgroup.subtree_control"), "+pids");
            }
        })
        .and_then(|()| put(own.join("cgroup.subtree_control"), "+memory +cpu"))
        .and_then(|()| put(own.join(PARENT_CGROUP_NAME).join("cgroup.subtree_control"), "+memory +cpu"))
        .and_then(|()| put(directory.join("cgroup.subtree_control"), "+memory +cpu"))
        .map_err(|(path, source)| CgroupError::Delegate { path, source })?;
    Ok(directory)
}

/// An error while creating the agent's cgroups.
#[derive(Debug, thiserror::Error)]
enum CgroupError {
    #[error("cannot create {}: {source}", directory.display())]
    Create { directory: PathBuf, source: io::Error },
    #[error("{} has no memory and cpu controllers", .0.display())]
    NoControllers(PathBuf),
    #[error("cannot delegate cgroup controllers: {}: {source}", path.display())]
    Delegate { path: PathBuf, source: io::Error },
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates an ordinary directory that stands in for a cgroup, whose files the kernel would create.
    fn fake(controllers: &str) -> tempfile::TempDir {
        let own = tempfile::tempdir().unwrap();
        fs::write(own.path().join("cgroup.controllers"), controllers).unwrap();
        own
    }

    #[test]
    fn cgroup_v2_controllers_are_delegated() {
        let own = fake("cpuset cpu io memory pids\n");
        let groups =
            Cgroups::within(OwnCgroups { unified: Some(own.path().into()), ..OwnCgroups::default() }, "n1-0123456789");
        assert_eq!(groups.missing(), None);
        let made = groups.create("web-3", Cpu::from_millis(500), Some(Bytes::new(1 << 20))).unwrap();
        let group = own.path().join("icefield/n1-0123456789/web-3");
        assert_eq!(made.as_slice(), std::slice::from_ref(&group));
        let value = |path: PathBuf| fs::read_to_string(path).unwrap();
        assert_eq!(value(group.join("memory.max")), "1048576");
        assert_eq!(value(group.join("cpu.weight")), "50");
        assert_eq!(value(own.path().join("icefield/n1-0123456789/agent/cgroup.procs")), "0");
        for above in ["", "icefield", "icefield/n1-0123456789"] {
            assert_eq!(value(own.path().join(above).join("cgroup.subtree_control")), "+memory +cpu");
        }
    }

    #[test]
    fn agents_that_start_together_do_not_take_each_others_directories() {
        let own = tempfile::tempdir().unwrap();
        let start = |instance: &str| {
            for _ in 0..2_000 {
                remove_empty_parents(&create_group(own.path(), instance).unwrap().join("group"));
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| start("n1"));
            scope.spawn(|| start("n2"));
        });
    }

    #[test]
    fn unenforceable_limits_are_reported() {
        let nothing = Cgroups::within(OwnCgroups::default(), "n");
        let reason =
            "memory and CPU limits are not enforced: there is no memory controller, there is no cpu controller";
        assert_eq!(nothing.missing(), Some(reason));
        assert_eq!(nothing.create("web-3", Cpu::default(), None).unwrap(), Vec::<PathBuf>::new());

        let own = fake("hugetlb\n");
        let bare = Cgroups::within(OwnCgroups { unified: Some(own.path().into()), ..OwnCgroups::default() }, "n");
        assert!(bare.missing().is_some_and(|why| why.contains("has no memory and cpu controllers")));

        let memory = tempfile::tempdir().unwrap();
        let half = Cgroups::within(OwnCgroups { memory: Some(memory.path().into()), ..OwnCgroups::default() }, "n");
        assert_eq!(half.missing(), Some("CPU limits are not enforced: there is no cpu controller"));
    }
}
