use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use icefield_command::{CommandError, Reporter};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Layout, Registry};

/// The timeout for the supervisor to notice that the agent is gone.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Simulates a power failure: kills a node's agent and replicas, and keeps them down.
pub fn cut_power(name: &str, data: Option<&Path>, reporter: &dyn Reporter) -> Result<(), CommandError> {
    let layout = find(name, data)?;
    let marker = layout.power_off_marker(name);
    fs::write(&marker, "")
        .map_err(|error| CommandError::caused_by(format!("cannot write {}", marker.display()), &error))?;
    let start = Instant::now();
    // While the marker exists, the supervisor starts no new agent. One that it was just starting is killed in a later round.
    while let Some(pid) = agent_pid(&layout, name) {
        if start.elapsed() > TIMEOUT {
            return Err(CommandError::new(format!("timed out waiting for the agent of {name} to exit")));
        }
        kill_agent(&layout, name, pid);
        kill_replicas(&layout, name)?;
        std::thread::sleep(POLL_INTERVAL);
    }
    // An agent that was dead before may have left replicas.
    kill_replicas(&layout, name)?;
    reporter.info(&format!("node {name} is powered off; start it with `icefield dev start-node {name}`"));
    Ok(())
}

/// Powers a node back on.
pub fn restore_power(name: &str, data: Option<&Path>, reporter: &dyn Reporter) -> Result<(), CommandError> {
    let layout = find(name, data)?;
    match fs::remove_file(layout.power_off_marker(name)) {
        Ok(()) => reporter.info(&format!("node {name} is starting")),
        Err(_) => reporter.info(&format!("node {name} is already powered on")),
    }
    Ok(())
}

fn kill_replicas(layout: &Layout, name: &str) -> Result<usize, CommandError> {
    icefield_agent::kill_all(&layout.node(name))
        .map_err(|error| CommandError::caused_by(format!("some replicas of {name} may still be running"), &error))
}

fn agent_pid(layout: &Layout, name: &str) -> Option<u32> {
    layout.read_running()?.nodes.into_iter().find(|node| node.name == name)?.pid
}

/// Kills the process if it is still the node's agent. The PID may have been reused.
fn kill_agent(layout: &Layout, name: &str, pid: u32) {
    let Some(process) = Pid::from_raw(pid.cast_signed()).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok())
    else {
        return;
    };
    let directory = layout.node(name);
    let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if command.split(|byte| *byte == 0).any(|argument| argument == directory.as_os_str().as_encoded_bytes()) {
        // The process may have already exited.
        let _ = pidfd_send_signal(&process, Signal::KILL);
    }
}

fn find(name: &str, data: Option<&Path>) -> Result<Layout, CommandError> {
    let running = Registry::open()?.require(data)?;
    if !running.nodes.iter().any(|node| node.name == name) {
        let known = running.nodes.iter().map(|node| node.name.as_str());
        let error = CommandError::new(format!("the dev cluster has no node {name:?}"));
        return Err(match icefield_spec::nearest(name, known.clone()) {
            Some(near) => error.hint(format!("did you mean {near}?")),
            None => error.hint(format!("available nodes: {}", known.collect::<Vec<_>>().join(", "))),
        });
    }
    Ok(Layout::new(running.data))
}
