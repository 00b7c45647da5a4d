//! Process lifecycle for the daemons: servers, agents and caches.

mod logging;

use std::num::NonZero;

use icefield_agent::Shutdown;
use icefield_command::CommandError;
use rustix::process::{Pid, Signal, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};

pub use self::logging::log_to_stderr;
pub(crate) use self::logging::logs_json;

/// Waits for SIGTERM (leave replicas running) or SIGINT (stop them).
pub async fn shutdown_signal() -> Shutdown {
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => Shutdown::Leave,
        _ = interrupt.recv() => Shutdown::Stop,
    }
}

/// Sets the parent-death signal, so that killing `dev` leaves no orphaned processes.
pub(crate) fn die_with_parent(parent: i32) -> Result<(), CommandError> {
    set_parent_process_death_signal(Some(Signal::TERM)).map_err(|error| CommandError::new(error.to_string()))?;
    // The parent may have ended before the call above.
    if rustix::process::getppid().map(Pid::as_raw_nonzero).map(NonZero::get) != Some(parent) {
        return Err(CommandError::silent());
    }
    Ok(())
}
