//! Process lifecycle for the daemons: servers, agents and caches.

mod logging;

use tokio::signal::unix::{SignalKind, signal};

pub use self::logging::log_to_stderr;
pub(crate) use self::logging::logs_json;

/// Waits for SIGTERM or SIGINT, and returns which arrived.
pub async fn shutdown_signal() -> SignalKind {
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => SignalKind::terminate(),
        _ = interrupt.recv() => SignalKind::interrupt(),
    }
}

/// Sets the parent-death signal, so that killing `dev` leaves no orphaned processes.
#[cfg(feature = "linux")]
pub(crate) fn die_with_parent(parent: i32) -> Result<(), icefield_command::CommandError> {
    use icefield_command::CommandError;
    use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

    set_parent_process_death_signal(Some(Signal::TERM)).map_err(|error| CommandError::new(error.to_string()))?;
    // The parent may have ended before the call above.
    if Pid::as_raw(getppid()) != parent {
        return Err(CommandError::silent());
    }
    Ok(())
}
