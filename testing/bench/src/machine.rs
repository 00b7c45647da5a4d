use std::fs;

use serde::Serialize;

/// The machine that a benchmark ran on.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Machine {
    /// The CPU's model.
    cpu: String,
    /// The number of CPUs.
    cores: usize,
    /// The memory in bytes.
    memory_bytes: u64,
    /// The kernel's release.
    kernel: String,
}

impl Machine {
    /// Describes the machine that this program runs on.
    pub(crate) fn this() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name))?;
            Some(line.split_once(':')?.1.trim().to_owned())
        };
        let memory = field(&read("/proc/meminfo"), "MemTotal");
        let kibibytes = memory.and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
        Self {
            cpu: field(&read("/proc/cpuinfo"), "model name").unwrap_or_else(|| "unknown".into()),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: kibibytes.unwrap_or_default() * 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        }
    }
}
