use std::io;

/// The flag of a kernel thread, from `linux/sched.h`.
const PF_KTHREAD: u32 = 0x0020_0000;

/// The fields of `/proc/PID/stat` that are needed here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) pid: u32,
    /// The process name (`comm`), truncated to 15 bytes by the kernel.
    pub(crate) name: String,
    pub(crate) state: char,
    pub(crate) parent: u32,
    /// The process group ID.
    pub(crate) group: u32,
    pub(crate) session: u32,
    pub(crate) is_kernel_thread: bool,
    /// The start time, in clock ticks since boot.
    pub(crate) start: u64,
}

/// Reads a file of `/proc` or `/sys`. These have no size, so `fs::read` would find the end by many small reads.
pub fn read_kernel_file(path: impl AsRef<std::path::Path>) -> io::Result<String> {
    let mut bytes = Vec::with_capacity(4_096);
    // `take` also keeps the library from asking for the file's size and position.
    io::Read::read_to_end(&mut io::Read::take(std::fs::File::open(path)?, u64::MAX), &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Entry {
    pub(crate) fn read(pid: u32) -> io::Result<Self> {
        Self::parse(&read_kernel_file(format!("/proc/{pid}/stat"))?)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("cannot parse /proc/{pid}/stat")))
    }

    /// Parses the text of the file. The program's name is in parentheses and may itself contain parentheses and spaces, so fields
    /// are counted from the last closing parenthesis.
    fn parse(stat: &str) -> Option<Self> {
        let (before, after) = stat.rsplit_once(')')?;
        let (pid, name) = before.split_once(" (")?;
        let fields: Vec<&str> = after.split_whitespace().collect();
        Some(Self {
            pid: pid.parse().ok()?,
            name: name.to_owned(),
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            group: fields.get(2)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            is_kernel_thread: fields.get(6)?.parse::<u32>().ok()? & PF_KTHREAD != 0,
            start: fields.get(19)?.parse().ok()?,
        })
    }

    /// True if the process has exited. That includes a zombie, whose parent has not reaped it yet.
    pub(crate) const fn has_exited(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }
}

/// Returns all processes in no particular order. Those that exit meanwhile are omitted.
pub(crate) fn all() -> Vec<Entry> {
    let directory = std::fs::read_dir("/proc");
    let directory =
        directory.inspect_err(|error| tracing::warn!(throttled = true, %error, "cannot list the processes"));
    let Ok(directory) = directory else { return Vec::new() };
    let pids = directory.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter_map(|pid| Entry::read(pid).ok()).collect()
}

/// Returns the state of each thread of a process; none if it is gone.
pub(crate) fn thread_states(pid: u32) -> impl Iterator<Item = char> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| Some(Entry::parse(&read_kernel_file(thread.path().join("stat")).ok()?)?.state))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_parentheses_does_not_mislead() {
        let stat = "42 (a) S 9 (b) R 7 42 41 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 1 0 98765 1 1 1";
        let expected = Entry {
            pid: 42,
            name: "a) S 9 (b".into(),
            state: 'R',
            parent: 7,
            group: 42,
            session: 41,
            is_kernel_thread: false,
            start: 98765,
        };
        assert_eq!(Entry::parse(stat), Some(expected));
    }

    #[test]
    fn a_kernel_thread_is_recognized() {
        let stat = "2 (kthreadd) S 0 0 0 0 -1 2129984 0 0 0 0 0 0 0 0 20 0 1 0 4 0 0";
        assert!(Entry::parse(stat).unwrap().is_kernel_thread);
    }

    #[test]
    fn a_malformed_stat_line_is_rejected() {
        for text in ["", "42", "42 (a", "42 (a) S", "x (a) S 1 2 3"] {
            assert_eq!(Entry::parse(text), None, "{text:?}");
        }
    }
}
