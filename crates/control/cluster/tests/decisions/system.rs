//! A model of a node's NixOS system, which switches to the planned one or rolls back, in virtual time.

use icefield_api::{SystemReport, SystemState};
use icefield_plan::{GenerationNumber, PlannedSystem};
use icefield_spec::StorePath;

/// The times that an agent takes to fetch a system, to switch to it, and to find out that it is bad, in milliseconds.
const FETCH: u64 = 500;
const SWITCH: u64 = 300;
const FIND_OUT: u64 = 1_500;

#[derive(Debug, Clone, Default)]
pub(crate) struct System {
    pub(crate) report: SystemReport,
    since: u64,
    before: Option<StorePath>,
}

/// Returns a system of a version. The version's name decides how nodes do with it: `bad` systems are rolled back,
/// `stuck` ones are never fetched, `kernel` ones need a reboot, and no replica starts on `broken` ones.
pub(crate) fn system(version: &str) -> StorePath {
    let hash: String =
        version.bytes().map(|b| char::from(b"0123456789abcdfghijklmnpqrsvwxyz"[usize::from(b % 32)])).collect();
    StorePath::new(&format!("/nix/store/{hash:0<32}-nixos-system-{version}")).unwrap()
}

impl System {
    /// Returns true while the node is changing its system, so that it cannot be relied on.
    pub(crate) fn is_open(&self) -> bool {
        use SystemState::{Confirming, Fetching, NeedsReboot, Rebooting, RollingBack, Switching};
        matches!(self.report.state, Fetching | NeedsReboot | Switching | Rebooting | Confirming | RollingBack)
    }

    pub(crate) fn pass(&mut self, wanted: Option<&PlannedSystem>, generation: GenerationNumber, now: u64) {
        let Some(wanted) = wanted else { return };
        let report = &mut self.report;
        if report.requested_at != wanted.requested_at {
            let is_there = report.running.as_ref() == Some(&wanted.path);
            report.requested_at = wanted.requested_at;
            report.system = Some(wanted.path.clone());
            report.generation = generation;
            report.message = Default::default();
            report.state = if is_there { SystemState::Active } else { SystemState::Fetching };
            self.since = now;
            self.before = report.running.clone();
            return;
        }
        let is = |word: &str| wanted.path.as_str().contains(word);
        let for_so_long = |millis: u64| now - self.since >= millis;
        let next = match report.state {
            SystemState::Fetching if is("stuck") => return,
            SystemState::Fetching if for_so_long(FETCH) && is("kernel") => SystemState::NeedsReboot,
            SystemState::Fetching if for_so_long(FETCH) => SystemState::Switching,
            SystemState::NeedsReboot if wanted.drained => SystemState::Rebooting,
            SystemState::Switching | SystemState::Rebooting if for_so_long(SWITCH) => {
                report.running = Some(wanted.path.clone());
                SystemState::Confirming
            }
            SystemState::Confirming if is("bad") && for_so_long(FIND_OUT) => SystemState::RollingBack,
            SystemState::Confirming if !is("bad") && for_so_long(wanted.healthy_for.get()) => SystemState::Active,
            SystemState::RollingBack if for_so_long(SWITCH) => {
                report.running.clone_from(&self.before);
                report.message = "no server answers".into();
                SystemState::RolledBack
            }
            _ => return,
        };
        report.state = next;
        self.since = now;
    }
}
