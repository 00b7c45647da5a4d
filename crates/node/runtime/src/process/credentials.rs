use std::fs;

use super::Process;

/// The user and the groups that a process runs as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
}

impl Process {
    /// Returns the user and the groups of the process, if it still runs.
    pub fn credentials(&self) -> Option<Credentials> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        if self.is_alive() { Credentials::parse(&status) } else { None }
    }
}

impl Credentials {
    /// Parses the effective user and groups from `/proc/PID/status`.
    fn parse(status: &str) -> Option<Self> {
        let numbers = |key: &str| -> Option<Vec<u32>> {
            let line = status.lines().find_map(|line| line.strip_prefix(key))?;
            line.split_whitespace().map(|number| number.parse().ok()).collect()
        };
        let effective = |key: &str| numbers(key)?.get(1).copied();
        Some(Self { uid: effective("Uid:")?, gid: effective("Gid:")?, groups: numbers("Groups:")? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_effective_ids() {
        let status = "Name:\tpostgres\nUid:\t0\t105\t0\t105\nGid:\t0\t110\t0\t110\nGroups:\t109 110 \nNStgid:\t7\n";
        assert_eq!(Credentials::parse(status), Some(Credentials { uid: 105, gid: 110, groups: vec![109, 110] }));
        assert_eq!(Credentials::parse("Uid:\t0\n"), None);
        let own = Process::of(std::process::id()).unwrap().credentials().unwrap();
        assert_eq!(own.uid, rustix::process::geteuid().as_raw());
    }
}
