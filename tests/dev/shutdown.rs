//! Shutdown of a dev cluster, which must not leak processes.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::{SLEEPERS, foreground};
use crate::common::{DevCluster, TestEnvironment, WAIT_TIMEOUT};

#[test]
fn no_shutdown_method_leaks_processes() {
    for signal in ["-INT", "-TERM", "-HUP"] {
        let environment = TestEnvironment::new();
        let file = environment.write("icefield.star", SLEEPERS);
        let (mut child, cluster) = foreground(&environment, &file, Stdio::null());
        assert!(Command::new("kill").args([signal, &child.id().to_string()]).status().unwrap().success());
        assert!(child.wait().unwrap().success(), "{signal}");
        assert!(cluster.processes().is_empty(), "{signal}: {:?}", cluster.processes());
    }
}

#[test]
fn inherited_file_descriptors_do_not_leak_to_child_processes() {
    let environment = TestEnvironment::new();
    // The health check fails if it inherits the file descriptor.
    let health = "health = command([\"sh\", \"-c\", \"! test -e /proc/self/fd/7\"]), replicas = var(";
    let file = environment.write("icefield.star", &SLEEPERS.replace("replicas = var(", health));
    let left_open = environment.path("left-open");
    let cluster = DevCluster::running_already(&environment);
    // A shell keeps its file descriptors open across `exec`.
    let script = format!("exec 7> {}; exec \"$0\" dev \"$1\" --detach", left_open.display());
    let icefield = environment.command();
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).arg(icefield.get_program()).arg(&file).stdin(Stdio::null());
    shell.envs(icefield.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let files = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let has_it = files.filter_map(|file| fs::read_link(file.path()).ok()).any(|path| path == left_open);
        let command = fs::read(process.path().join("cmdline")).unwrap_or_default();
        assert!(!has_it, "{}", String::from_utf8_lossy(&command));
    }
    cluster.stop();
}

#[test]
fn shutdown_completes_when_stdout_is_closed() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let (mut child, cluster) = foreground(&environment, &file, Stdio::piped());
    drop(child.stdout.take());
    // The change makes it print something, which fails because the pipe is closed.
    fs::write(&file, SLEEPERS.replace("default = 3", "default = 4")).unwrap();
    child.wait().unwrap();
    assert!(cluster.processes().is_empty(), "{:?}", cluster.processes());
}

#[test]
fn a_killed_dev_leaves_no_server_and_its_replicas_are_swept() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let (mut child, cluster) = foreground(&environment, &file, Stdio::null());
    child.kill().unwrap();
    child.wait().unwrap();
    environment.ok(["dev", "--stop"]);
    let start = Instant::now();
    while !cluster.processes().is_empty() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{:?}", cluster.processes());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_file_has_one_cluster_unless_a_directory_is_named() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let again = environment.run(["dev".as_ref(), file.as_os_str(), "--detach".as_ref()]);
    assert!(again.code == Some(1) && again.stderr.contains("a dev cluster is already running"), "{again:#?}");
    cluster.stop();
}
