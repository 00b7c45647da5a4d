use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};

use super::FreezeError;
use super::freezer::Freezer;
use super::processes::ReplicaProcesses;
use crate::data::ReplicaDir;
use crate::launch::EXIT_INTERNAL_ERROR;

/// Freezes the replicas in `directories` until stdin is closed, for at most `limit` milliseconds. Returns the exit status.
pub(crate) fn freeze_main(limit: &str, directories: &[OsString]) -> i32 {
    let Ok(limit) = limit.parse::<u32>() else { return EXIT_INTERNAL_ERROR };
    let deadline = Instant::now() + Duration::from_millis(limit.into());
    let replicas: Vec<_> = directories.iter().map(ReplicaDir::new).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(hold(&replicas, deadline)));
    for replica in &replicas {
        // A marker that stays only causes another thaw.
        let _ = fs::remove_file(replica.frozen());
    }
    report(&result);
    0
}

async fn hold(replicas: &[ReplicaDir], deadline: Instant) -> Result<(), FreezeError> {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut input = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let processes = ReplicaProcesses::find(replicas)?;
    for replica in replicas {
        File::create(replica.frozen())?;
    }
    let freezer = Freezer::freeze(&processes, deadline)?;
    report(&Ok(()));
    tokio::select! {
        _ = input.read_u8() => freezer.verify(),
        _ = terminated.recv() => Err(FreezeError::Disturbed),
        () = tokio::time::sleep_until(deadline.into()) => Err(FreezeError::TimedOut),
    }
}

/// Writes a result to the agent, if it still listens.
fn report(result: &Result<(), FreezeError>) {
    let _ = writeln!(io::stdout(), "{}", serde_json::json!(result));
}
