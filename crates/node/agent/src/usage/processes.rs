use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use icefield_runtime::process::read_kernel_file;
use procfs::process::{Stat, all_processes};
use procfs::{FromRead as _, page_size, ticks_per_second};

use super::Resources;

/// The host's processes, by parent PID.
pub(super) type ProcessTree = BTreeMap<i32, Vec<Stat>>;

/// Returns processes that include the descendants of `root`. If the kernel does not list children, it reads all, and keeps them in
/// `table` for the next call.
pub(super) fn subtree(root: u32, table: &mut Option<ProcessTree>) -> Cow<'_, ProcessTree> {
    static LISTS_CHILDREN: LazyLock<bool> = LazyLock::new(|| Path::new("/proc/thread-self/children").exists());
    if !*LISTS_CHILDREN {
        return Cow::Borrowed(table.get_or_insert_with(all));
    }
    let stat = |pid: &str| Stat::from_read(read_kernel_file(format!("/proc/{pid}/stat")).ok()?.as_bytes()).ok();
    let mut tree = ProcessTree::new();
    let mut parents = Vec::from_iter(stat(&root.to_string()).map(|root| (root.pid, root.num_threads)));
    while let Some((parent, count)) = parents.pop() {
        let threads: Vec<PathBuf> = match count {
            1 => vec![format!("/proc/{parent}/task/{parent}").into()],
            _ => fs::read_dir(format!("/proc/{parent}/task"))
                .into_iter()
                .flatten()
                .flatten()
                .map(|task| task.path())
                .collect(),
        };
        let listed: String =
            threads.iter().filter_map(|thread| read_kernel_file(thread.join("children")).ok()).collect();
        let children: Vec<Stat> = listed.split_whitespace().filter_map(stat).collect();
        parents.extend(children.iter().map(|child| (child.pid, child.num_threads)));
        tree.insert(parent, children);
    }
    Cow::Owned(tree)
}

/// Reads all processes. Those that exit meanwhile are omitted.
fn all() -> ProcessTree {
    let mut tree = ProcessTree::new();
    for process in all_processes().into_iter().flatten().flatten() {
        if let Ok(stat) = process.stat() {
            tree.entry(stat.ppid).or_default().push(stat);
        }
    }
    tree
}

/// Sums the resource usage of the descendants of `root`. Exited processes count towards the parent that reaped them. Shared memory counts
/// once per process.
pub(super) fn sum(tree: &ProcessTree, root: u32) -> Resources {
    let mut ticks = 0;
    let mut pages = 0;
    let mut parents = vec![i32::try_from(root).unwrap_or(i32::MAX)];
    while let Some(parent) = parents.pop() {
        for stat in tree.get(&parent).into_iter().flatten() {
            let waited_for = u64::try_from(stat.cutime + stat.cstime).unwrap_or(0);
            ticks += stat.utime + stat.stime + waited_for;
            pages += stat.rss;
            parents.push(stat.pid);
        }
    }
    let cpu_time = ticks * 1_000_000 / ticks_per_second().max(1);
    Resources { cpu_time: Some(cpu_time), memory: Some(pages * page_size()) }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn descendants_are_added_up() {
        let mut shell = Command::new("sh");
        let mut child =
            shell.args(["-c", "echo; read _"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // A program that has only just been started has no memory yet.
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let own = sum(&all(), std::process::id());
        assert!(own.memory.unwrap() > 0, "{own:?}");
        assert!(sum(&subtree(std::process::id(), &mut None), std::process::id()).memory.unwrap() > 0);
        assert_eq!(sum(&all(), u32::MAX), Resources { cpu_time: Some(0), memory: Some(0) });
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
