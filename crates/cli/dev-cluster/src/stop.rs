use std::path::PathBuf;

use icefield_command::private_files::existing_directory;
use icefield_command::{CommandError, Reporter};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Layout, Registry};

/// The shutdown timeout of a cluster.
const TIMEOUT: Timespec = Timespec { tv_sec: 30, tv_nsec: 0 };

/// Stops the dev cluster in `data`, or else that of the working directory.
pub fn stop(data: Option<PathBuf>, reporter: &dyn Reporter) -> Result<(), CommandError> {
    let registry = Registry::open()?;
    let layout = match data {
        Some(data) => {
            let layout = Layout::new(existing_directory(&data)?);
            if layout.read_running().is_none() {
                return Err(CommandError::new(format!("no dev cluster found in {}", layout.root().display())));
            }
            layout
        }
        None => match registry.find(None)? {
            Some(running) => Layout::new(running.data),
            None => {
                sweep(&registry, reporter);
                let place = if registry.running().is_empty() { "" } else { " for this directory" };
                reporter.info(&format!("no dev cluster is running{place}"));
                for kept in registry.layouts().iter().filter(|layout| is_persistent(layout)) {
                    let data = kept.root().display();
                    reporter.info(&format!(
                        "a killed dev cluster may have left replicas running; clean up with: icefield dev --stop --data {data}"
                    ));
                }
                return Ok(());
            }
        },
    };
    if layout.is_locked() {
        terminate(&layout)?;
    }
    clear(&registry, &layout, reporter);
    reporter.info("stopped the dev cluster");
    Ok(())
}

/// Terminates the process that holds the data directory's lock, and waits for it to exit.
fn terminate(layout: &Layout) -> Result<(), CommandError> {
    let fail = |error: &dyn std::error::Error| CommandError::caused_by("cannot stop the dev cluster", error);
    let running = layout.read_running();
    let pid = running
        .and_then(|running| Pid::from_raw(running.pid.cast_signed()))
        .ok_or_else(|| CommandError::new(format!("no PID recorded in {}", layout.root().display())))?;
    let process = pidfd_open(pid, PidfdFlags::empty()).map_err(|error| fail(&error))?;
    pidfd_send_signal(&process, Signal::TERM).map_err(|error| fail(&error))?;
    // A pidfd is readable once its process has exited.
    let ended = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&TIMEOUT)).map_err(|error| fail(&error))?;
    if ended == 0 {
        return Err(CommandError::new("timed out waiting for the dev cluster to stop")
            .hint(format!("kill -9 {}", pid.as_raw_nonzero())));
    }
    Ok(())
}

/// Cleans up after clusters with temporary data whose `icefield dev` was killed.
pub fn sweep(registry: &Registry, reporter: &dyn Reporter) {
    for layout in registry.layouts() {
        if !layout.is_locked() && !is_persistent(&layout) {
            clear(registry, &layout, reporter);
        }
    }
}

/// Returns true if the user keeps the cluster's data and may start it again. Its replicas are then adopted.
fn is_persistent(layout: &Layout) -> bool {
    layout.read_running().is_some_and(|running| !running.temporary)
}

fn clear(registry: &Registry, layout: &Layout, reporter: &dyn Reporter) {
    kill_replicas(&layout.nodes(), reporter);
    let is_temporary = layout.read_running().is_some_and(|running| running.temporary);
    remove_leftovers(registry, layout, is_temporary, reporter);
}

/// Removes the data directory of a stopped cluster, if it is temporary, and then its entry in the registry. The entry stays if the
/// directory cannot be removed, so that the next sweep tries again.
pub fn remove_leftovers(registry: &Registry, layout: &Layout, is_temporary: bool, reporter: &dyn Reporter) {
    if is_temporary && let Err(error) = layout.remove() {
        reporter.error(&CommandError::caused_by(format!("cannot remove {}", layout.root().display()), &error));
        return;
    }
    registry.remove(layout.root());
}

/// Kills the remaining replicas of the nodes with these directories.
pub(crate) fn kill_replicas(nodes: &[PathBuf], reporter: &dyn Reporter) {
    for node in nodes {
        if let Err(error) = icefield_agent::kill_all(node) {
            reporter.error(&CommandError::caused_by("some replicas may still be running", &error));
        }
    }
}
