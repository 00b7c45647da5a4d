use std::collections::BTreeMap;

use icefield_spec::Bytes;

use crate::launch::Outcome;

/// The state of a unit, as its manager reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UnitState {
    pub(crate) active: String,
    /// The property `Result`, such as `success` or `oom-kill`.
    pub result: String,
    /// The PID of its main process; 0 for none.
    pub main_pid: u32,
    /// The PID of its last main process; 0 for none.
    pub last_pid: u32,
    /// The `waitid` code of that process: 1 for an exit, 2 and 3 for a signal.
    code: i32,
    status: i32,
    /// True if systemd has a pending start or stop job for the unit.
    pub has_job: bool,
    /// True if the conditions for its start were met.
    condition: bool,
    /// True if systemd has tried to start the unit, and so has evaluated its conditions.
    pub start_attempted: bool,
    /// The invocation ID, which changes with each start.
    pub invocation: String,
    load_error: String,
}

impl UnitState {
    pub(crate) const PROPERTIES: &str = "LoadState,LoadError,ActiveState,Result,MainPID,ExecMainPID,ExecMainCode,ExecMainStatus,Job,\
                                         ConditionResult,ConditionTimestampMonotonic,InvocationID";

    /// Parses the output of `systemctl show`, which has a block for each unit and an empty line between two blocks.
    pub fn parse(text: &str) -> Vec<Self> {
        text.split("\n\n").filter(|block| !block.trim().is_empty()).map(Self::parse_one).collect()
    }

    fn parse_one(block: &str) -> Self {
        let fields: BTreeMap<&str, &str> = block.lines().filter_map(|line| line.split_once('=')).collect();
        let text = |name: &str| fields.get(name).copied().unwrap_or_default();
        Self {
            active: text("ActiveState").to_owned(),
            result: text("Result").to_owned(),
            main_pid: text("MainPID").parse().unwrap_or(0),
            last_pid: text("ExecMainPID").parse().unwrap_or(0),
            code: text("ExecMainCode").parse().unwrap_or(0),
            status: text("ExecMainStatus").parse().unwrap_or(0),
            has_job: !matches!(text("Job"), "" | "0"),
            condition: text("ConditionResult") != "no",
            start_attempted: text("ConditionTimestampMonotonic") != "0",
            invocation: text("InvocationID").to_owned(),
            load_error: match text("LoadState") {
                "" | "loaded" => String::new(),
                state => format!("{state} {}", text("LoadError")).trim().trim_matches('"').to_owned(),
            },
        }
    }

    /// True if the unit is neither running nor about to start.
    pub fn has_exited(&self) -> bool {
        matches!(self.active.as_str(), "inactive" | "failed") && !self.has_job
    }

    /// True if the unit is active.
    pub fn is_up(&self) -> bool {
        matches!(self.active.as_str(), "active" | "reloading")
    }

    /// Returns the termination reason. `limit` is the unit's memory limit.
    pub fn outcome(&self, limit: Option<Bytes>) -> Outcome {
        let unknown = |message: &str| Outcome::Unknown { message: message.to_owned() };
        if !self.load_error.is_empty() {
            return Outcome::NotStarted { message: format!("systemd cannot load the unit: {}", self.load_error) };
        }
        match (self.result.as_str(), self.code) {
            ("oom-kill", _) => Outcome::OutOfMemory { limit },
            ("resources", _) => {
                Outcome::NotStarted { message: "systemd could not set up the unit; see the journal".into() }
            }
            ("timeout", _) => unknown("the systemd unit timed out while starting or stopping"),
            ("exit-code", 1) if is_systemd_exit_code(self.status) => {
                let message = match self.status {
                    203 => "systemd cannot execute the command".to_owned(),
                    status => format!("systemd could not prepare the process (status {status}); see the journal"),
                };
                Outcome::NotStarted { message }
            }
            (_, 1) => Outcome::Exited { code: self.status, left: None },
            (_, 2 | 3) => Outcome::Signalled { signal: self.status },
            _ if !self.start_attempted => {
                Outcome::NotStarted { message: "a required systemd unit failed to start".into() }
            }
            _ if !self.condition => {
                Outcome::NotStarted { message: "a condition of the systemd unit is not met on this node".into() }
            }
            ("success" | "", _) => unknown("stopped through systemd"),
            (result, _) => Outcome::Unknown { message: format!("the systemd unit failed: {result}") },
        }
    }
}

/// True if systemd uses this exit status for a failure before exec.
const fn is_systemd_exit_code(status: i32) -> bool {
    status >= 200 && status <= 245
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(text: &str) -> UnitState {
        let mut all = UnitState::parse(text);
        assert_eq!(all.len(), 1);
        all.remove(0)
    }

    #[test]
    fn empty_lines_separate_units() {
        let text =
            "MainPID=7\nActiveState=active\nJob=\n\nActiveState=activating\nJob=12\n\nActiveState=failed\nJob=0\n";
        let states = UnitState::parse(text);
        assert_eq!(states.len(), 3);
        assert_eq!((states[0].main_pid, states[0].has_exited()), (7, false));
        assert!(states[1].has_job && !states[1].has_exited() && states[2].has_exited());
    }

    #[test]
    fn an_exit_is_described_by_its_cause() {
        let limit = Bytes::new(64 << 20);
        let words = |text: &str| state(text).outcome(Some(limit)).to_string();
        let ended = |result: &str, code: i32, status: i32| {
            words(&format!(
                "ActiveState=failed\nResult={result}\nExecMainPID=5\nExecMainCode={code}\nExecMainStatus={status}"
            ))
        };
        assert_eq!(ended("exit-code", 1, 3), "exited with status 3");
        assert_eq!(ended("success", 1, 0), "exited with status 0");
        assert_eq!(ended("signal", 2, 9), "killed by SIGKILL");
        assert_eq!(ended("success", 2, 15), "killed by SIGTERM");
        assert_eq!(ended("core-dump", 3, 11), "killed by SIGSEGV");
        assert_eq!(ended("oom-kill", 2, 9), "OOM-killed: out of memory (limit 64MiB)");
        assert_eq!(ended("exit-code", 1, 203), "systemd cannot execute the command");
        assert!(ended("exit-code", 1, 217).contains("status 217"));
        assert_eq!(
            words("LoadState=bad-setting\nLoadError=\nActiveState=inactive"),
            "systemd cannot load the unit: bad-setting"
        );
        let inactive =
            "LoadState=loaded\nActiveState=inactive\nResult=success\nConditionResult=no\nConditionTimestampMonotonic=";
        assert_eq!(words(&format!("{inactive}75")), "a condition of the systemd unit is not met on this node");
        assert_eq!(words(&format!("{inactive}0")), "a required systemd unit failed to start");
    }
}
