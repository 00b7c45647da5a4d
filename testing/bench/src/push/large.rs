//! The memory that a large repository costs a server's machine.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;

use super::user::GitUser;
use crate::Failure;
use crate::random::Random;

/// The goal, in MiB.
const GOAL: f64 = 64.0;

/// A push and a clone of one file of half the size and a hundred others, all of random bytes.
#[derive(Debug, Serialize)]
pub(super) struct LargePush {
    megabytes: usize,
    push_seconds: f64,
    /// The highest growth of the server's own memory, in MiB.
    server_mib: f64,
    /// The same for the server, the endpoint and all processes below it together. Shared pages count once.
    all_mib: f64,
    met: bool,
}

pub(super) fn measure(user: &GitUser, url: &str, processes: [u32; 2], megabytes: usize) -> Result<LargePush, Failure> {
    let mut random = Random::new(1);
    for (number, size) in std::iter::once(megabytes * 500_000).chain([megabytes * 5_000; 100]).enumerate() {
        fs::write(user.directory.join(format!("data-{number}")), random.bytes(size))?;
    }
    user.commit(usize::MAX, Duration::ZERO)?;
    let memory = || [proportional_mib(processes[0]), proportional_mib(processes[0]) + tree_mib(processes[1])];
    let before = memory();
    let is_done = AtomicBool::new(false);
    let (took, highest) = std::thread::scope(|scope| {
        let watching = scope.spawn(|| {
            let mut highest = before;
            while !is_done.load(Ordering::Relaxed) {
                let now = memory();
                highest = [0, 1].map(|which| highest[which].max(now[which]));
                std::thread::sleep(Duration::from_millis(10));
            }
            highest
        });
        let took = user
            .push(&[url, "main"])
            .and_then(|took| user.git(&["clone", "-q", "--bare", url, "../clone"], &[]).map(|_| took));
        is_done.store(true, Ordering::Relaxed);
        (took, watching.join())
    });
    let highest = highest.map_err(|_| "the memory cannot be measured")?;
    let [server_mib, all_mib] = [0, 1].map(|which| highest[which] - before[which]);
    Ok(LargePush { megabytes, push_seconds: took?.as_secs_f64(), server_mib, all_mib, met: all_mib <= GOAL })
}

/// Returns the proportional set size of a process in MiB; 0 if it has exited.
fn proportional_mib(process: u32) -> f64 {
    let text = fs::read_to_string(format!("/proc/{process}/smaps_rollup")).unwrap_or_default();
    let kibibytes =
        text.lines().find_map(|line| line.strip_prefix("Pss:")?.trim().strip_suffix(" kB")?.parse::<f64>().ok());
    kibibytes.unwrap_or_default() / 1024.0
}

/// Returns the same for a process with all its descendants.
fn tree_mib(process: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let children: String =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    proportional_mib(process)
        + children.split_whitespace().filter_map(|child| child.parse().ok()).map(tree_mib).sum::<f64>()
}
