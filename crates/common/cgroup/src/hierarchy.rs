use std::path::{Path, PathBuf};

/// The directory beneath the agent's own cgroup for all cgroups that Icefield creates.
pub(crate) const PARENT_CGROUP_NAME: &str = "icefield";

/// The directories of the cgroups that the calling process belongs to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnCgroups {
    /// The cgroup in the unified (v2) hierarchy.
    pub(crate) unified: Option<PathBuf>,
    /// The cgroup in the v1 memory hierarchy.
    pub(crate) memory: Option<PathBuf>,
    /// The cgroup in the v1 CPU hierarchy.
    pub(crate) cpu: Option<PathBuf>,
}

/// Returns the directories of the cgroups that limit the process `pid`.
pub fn groups_of(pid: u32) -> Vec<PathBuf> {
    let text = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let OwnCgroups { unified, memory, cpu } =
        OwnCgroups::parse(&text("/proc/self/mountinfo"), &text(&format!("/proc/{pid}/cgroup")));
    [unified, memory, cpu].into_iter().flatten().collect()
}

impl OwnCgroups {
    /// Parses the contents of `/proc/self/mountinfo` and `/proc/self/cgroup`.
    pub(crate) fn parse(mounts: &str, groups: &str) -> Self {
        let mut own = Self::default();
        for mount in mounts.lines().filter_map(CgroupMount::parse) {
            let find = |controller: &str| own_directory(&mount, group_of(groups, controller)?);
            match mount.kind {
                "cgroup2" => own.unified = own.unified.or_else(|| find("")),
                "cgroup" if mount.has("memory") => own.memory = own.memory.or_else(|| find("memory")),
                _ => {}
            }
            if mount.kind == "cgroup" && mount.has("cpu") {
                own.cpu = own.cpu.or_else(|| find("cpu"));
            }
        }
        own
    }
}

/// Returns the directories of a process's cgroups in all hierarchies, from the same files as [`OwnCgroups::parse`].
pub(crate) fn own_directories(mounts: &str, groups: &str) -> Vec<PathBuf> {
    let own = |mount: CgroupMount<'_>| {
        let group = match mount.kind {
            "cgroup2" => group_of(groups, ""),
            "cgroup" => mount.controllers.split(',').find_map(|controller| group_of(groups, controller)),
            _ => None,
        };
        own_directory(&mount, group?)
    };
    mounts.lines().filter_map(CgroupMount::parse).filter_map(own).collect()
}

/// One line of mountinfo: `36 25 0:31 ROOT POINT OPTIONS [TAGS…] - KIND SOURCE SUPER`.
struct CgroupMount<'a> {
    root: &'a str,
    point: String,
    kind: &'a str,
    controllers: &'a str,
}

impl<'a> CgroupMount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (place, what) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let mut what = what.split(' ');
        let root = place.next()?;
        let point = unescape(place.next()?);
        Some(Self { root, point, kind: what.next()?, controllers: what.nth(1)? })
    }

    fn has(&self, controller: &str) -> bool {
        self.controllers.split(',').any(|has| has == controller)
    }
}

/// Decodes the octal escapes of mountinfo, such as `\040` for a space.
fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

/// Returns the cgroup in the hierarchy with `controller`, from lines like `4:memory:/a/b`. Cgroup v2 has the line `0::/a/b`.
fn group_of<'a>(groups: &'a str, controller: &str) -> Option<&'a str> {
    groups.lines().find_map(|line| {
        let (_, line) = line.split_once(':')?;
        let (controllers, group) = line.split_once(':')?;
        controllers.split(',').any(|has| has == controller).then_some(group)
    })
}

/// Returns the directory of `group`, if the mount shows it: a mount may show only the part of the hierarchy below `root`.
fn own_directory(mount: &CgroupMount<'_>, group: &str) -> Option<PathBuf> {
    let within = Path::new(group).strip_prefix(mount.root).ok()?;
    // An agent that has moved into a cgroup of its own (see `Cgroups`) counts as a member of the cgroup above.
    let mut directory = PathBuf::from(&mount.point);
    directory.extend(within.components().take_while(|part| part.as_os_str() != PARENT_CGROUP_NAME));
    Some(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime shared:9 - cgroup cgroup rw,cpu,cpuacct
35 31 0:32 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw";

    fn path(text: &str) -> Option<PathBuf> {
        Some(text.into())
    }

    #[test]
    fn a_hybrid_machine() {
        let own = OwnCgroups::parse(HYBRID, "4:memory:/jobs/7\n1:cpu,cpuacct:/\n0::/\n");
        let expected = OwnCgroups {
            unified: path("/sys/fs/cgroup/unified"),
            memory: path("/sys/fs/cgroup/memory/jobs/7"),
            cpu: path("/sys/fs/cgroup/cpu,cpuacct/"),
        };
        assert_eq!(own, expected);
    }

    #[test]
    fn a_machine_with_only_cgroup_v2() {
        let mounts = "30 23 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";
        let own = OwnCgroups::parse(mounts, "0::/system.slice/icefield.service\n");
        assert_eq!(
            own,
            OwnCgroups { unified: path("/sys/fs/cgroup/system.slice/icefield.service"), ..OwnCgroups::default() }
        );
        let own = OwnCgroups::parse(mounts, "0::/a/icefield/n1-0123456789/agent\n");
        assert_eq!(own.unified, path("/sys/fs/cgroup/a"), "it found itself in its own group");
    }

    #[test]
    fn a_container_that_sees_a_subtree() {
        let mounts = "30 23 0:26 /docker/abc /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory";
        assert_eq!(OwnCgroups::parse(mounts, "4:memory:/docker/abc/x").memory, path("/sys/fs/cgroup/memory/x"));
        assert_eq!(OwnCgroups::parse(mounts, "4:memory:/elsewhere").memory, None);
    }

    #[test]
    fn malformed_input_yields_no_cgroups() {
        assert_eq!(OwnCgroups::parse("\0 - \n - - -\n1 2 3", ":::\n\n7"), OwnCgroups::default());
    }
}
