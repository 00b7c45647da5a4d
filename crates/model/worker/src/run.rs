use std::io;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::WorkerError;
use crate::pipes::Pipes;

/// The limits of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The memory limit in bytes, on top of the executable's baseline. Only Linux enforces it.
    pub memory: u64,
    /// The timeout from the first request to the last response. It also limits CPU time, rounded down to whole seconds, so that an orphaned
    /// worker still terminates.
    pub time: Duration,
    /// The maximum total output size, in bytes.
    pub max_output: usize,
}

/// The result of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerOutput {
    /// Everything that the worker wrote to its stdout.
    pub output: Vec<u8>,
    /// The reason why the worker did not finish, if it did not.
    pub result: Result<(), WorkerError>,
}

/// Starts `worker`, writes each of `requests` as a line of JSON to its stdin, and reads its stdout until the end. Returns soon after
/// [`Limits::time`] at the latest, whatever the worker does. The process leaves no core dump.
pub fn run_worker<Q: Serialize>(
    mut worker: Command,
    requests: impl Iterator<Item = Q>,
    limits: &Limits,
) -> WorkerOutput {
    // Memory is limited by address space. By default, the worker's allocator would reserve a gigabyte of it in advance.
    worker.env("MIMALLOC_ARENA_RESERVE", "0");
    worker.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let not_started =
        |error: io::Error| WorkerOutput { output: Vec::new(), result: Err(WorkerError::NotStarted(error.to_string())) };
    let mut child = match worker.spawn() {
        Ok(child) => child,
        Err(error) => return not_started(error),
    };
    let response = restrict(&child, limits).and_then(|()| exchange(&mut child, requests, limits));
    // A worker that is still running has failed. Killing one that has already ended does nothing.
    let _ = child.kill();
    let _ = child.wait();
    response.unwrap_or_else(not_started)
}

/// Sets the limits that the kernel enforces.
#[cfg(target_os = "linux")]
fn restrict(child: &Child, limits: &Limits) -> io::Result<()> {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    /// The address space that a process needs before it starts to compute, in bytes: for its code, libraries and buffers.
    const OVERHEAD: u64 = 128 << 20;
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    let seconds = limits.time.as_secs().clamp(1, 1 << 20);
    // The program's file counts as address space, and an unoptimised one is larger than `OVERHEAD`.
    let program = std::fs::metadata(format!("/proc/{}/exe", child.id())).map_or(0, |file| file.len());
    // When the soft limit on CPU time is reached, the kernel sends SIGXCPU, which tells this case apart from
    // other reasons for being killed.
    let wanted = [
        (Resource::As, limits.memory.saturating_add(OVERHEAD.max(program + OVERHEAD / 4)), 0),
        (Resource::Cpu, seconds, 1),
        // A core dump could contain secrets that a template is rendered with.
        (Resource::Core, 0, 0),
    ];
    for (resource, soft, grace) in wanted {
        // Only root may raise a limit above its current maximum.
        let max = getrlimit(resource).maximum.unwrap_or(u64::MAX);
        let limit = Rlimit { current: Some(soft.min(max)), maximum: Some(soft.saturating_add(grace).min(max)) };
        prlimit(Some(pid), resource, limit)?;
    }
    Ok(())
}

/// Other systems cannot set the limits of another process. The timeout and the output limit still apply.
#[cfg(not(target_os = "linux"))]
fn restrict(_: &Child, _: &Limits) -> io::Result<()> {
    Ok(())
}

fn exchange<Q: Serialize>(
    child: &mut Child,
    requests: impl Iterator<Item = Q>,
    limits: &Limits,
) -> io::Result<WorkerOutput> {
    let deadline = Instant::now() + limits.time;
    let mut pipes = Pipes::of(child)?;
    let in_time = pipes.exchange(requests, limits.max_output, deadline)?;
    let (output, stderr) = pipes.close();
    let result = if !in_time {
        Err(WorkerError::TimedOut)
    } else if output.len() > limits.max_output {
        Err(WorkerError::TooLong)
    } else {
        // The worker has closed stdout, so it is about to exit.
        let status = child.wait()?;
        WorkerError::of(status, &String::from_utf8_lossy(&stderr)).map_or(Ok(()), Err)
    };
    Ok(WorkerOutput { output, result })
}
