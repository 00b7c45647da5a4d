use std::process::Command;
use std::time::Duration;

use icefield_process::Run;

/// The shutdown mode, which decides whether replicas keep running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// The replicas keep running, and the next agent adopts them.
    Leave,
    /// The replicas are stopped first, each within its grace period.
    Stop,
}

/// Returns true if the machine is shutting down or restarting, according to systemd.
pub(crate) async fn is_host_shutting_down() -> bool {
    // systemd responds slowly while it is stopping all services.
    const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
    let reply = Run::new(Command::new("systemctl").arg("is-system-running"), SHUTDOWN_TIMEOUT).output_async().await;
    reply.is_ok_and(|reply| reply.stdout.trim_ascii() == b"stopping")
}
