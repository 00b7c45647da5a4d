use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use super::FreezeError;
use super::freezer::{Freezer, thaw_all};
use super::processes::ReplicaProcesses;

/// A shell whose descendants keep forking processes that append to a file.
struct Writers {
    shell: Child,
    directory: TempDir,
}

impl Writers {
    /// Starts two writers. One of them runs `prelude` first.
    fn start(prelude: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let write = "while :; do sh -c 'echo >> lines'; done";
        let script = format!("({write}) & ({prelude}; : > started; {write}) & wait");
        let shell = Command::new("sh").args(["-c", &script]).current_dir(&directory).process_group(0).spawn().unwrap();
        let writers = Self { shell, directory };
        wait_until(|| writers.directory.path().join("started").exists());
        writers
    }

    fn processes(&self) -> ReplicaProcesses {
        ReplicaProcesses { supervisors: vec![self.shell.id()], groups: Vec::new() }
    }

    fn lines(&self) -> u64 {
        fs::metadata(self.directory.path().join("lines")).map_or(0, |file| file.len())
    }

    fn wait_for_write(&self) {
        let before = self.lines();
        wait_until(|| self.lines() > before);
    }

    fn signal(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.shell), signal).unwrap();
    }

    fn assert_freezes(&self, processes: &ReplicaProcesses) {
        for _ in 0..10 {
            let freezer = Freezer::freeze(processes, deadline()).unwrap();
            let before = self.lines();
            std::thread::sleep(Duration::from_millis(20));
            assert_eq!(freezer.verify(), Ok(()));
            assert_eq!(self.lines(), before);
            drop(freezer);
            self.wait_for_write();
        }
        std::mem::forget(Freezer::freeze(processes, deadline()).unwrap());
        thaw_all(processes);
        self.wait_for_write();
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        self.shell.wait().unwrap();
    }
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = deadline();
    while !condition() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn forking_processes_are_frozen_without_a_cgroup() {
    let writers = Writers::start(":");
    writers.assert_freezes(&writers.processes());
}

#[test]
fn a_process_that_resumes_or_exits_invalidates_the_freeze() {
    for signal in [Signal::CONT, Signal::KILL] {
        let writers = Writers::start(":");
        let processes = writers.processes();
        let freezer = Freezer::freeze(&processes, deadline()).unwrap();
        writers.signal(signal);
        wait_until(|| freezer.verify() == Err(FreezeError::Disturbed));
    }
}

mod system {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_cgroup_is_frozen_together_with_the_processes_outside_of_it() {
        icefield_lab::require::root();
        let mounts = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let mount = mounts.iter().find(|mount| mount.join("cgroup.controllers").exists()).expect("cgroup v2");
        let group = mount.join(format!("icefield-test-{}", std::process::id()));
        fs::create_dir(&group).unwrap();
        let writers = Writers::start(&format!("echo 0 > {}/cgroup.procs", group.display()));
        let processes = ReplicaProcesses { groups: vec![group.clone()], ..writers.processes() };
        let events = || fs::read_to_string(group.join("cgroup.events")).unwrap();
        writers.assert_freezes(&processes);
        assert_eq!(events(), "populated 1\nfrozen 0\n");

        let _freezer = Freezer::freeze(&processes, deadline()).unwrap();
        assert_eq!(events(), "populated 1\nfrozen 1\n");
        // Fencing must work during a freeze.
        drop(writers);
        wait_until(|| fs::remove_dir(&group).is_ok());
    }
}
