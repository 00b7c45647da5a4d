use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::Failure;
use crate::processes::Processes;
use crate::server_group::reserve_addresses;

/// Three serf agents on loopback that form a group. They are killed when this value is dropped.
pub(super) struct SerfGroup {
    members: Processes,
}

impl SerfGroup {
    const SIZE: usize = 3;

    pub(super) async fn start() -> Result<Self, Failure> {
        let own = reserve_addresses(Self::SIZE)?;
        let rpc = reserve_addresses(Self::SIZE)?;
        let mut group = Self { members: Processes::default() };
        for (at, (own_address, rpc_address)) in own.iter().zip(&rpc).enumerate() {
            let mut command = Command::new("serf");
            command.args(["agent", "-node", &format!("m{at}"), "-bind", own_address, "-rpc-addr", rpc_address]);
            // Retries, because the first agent may not listen yet.
            command.args(["-retry-join", &own[0], "-retry-interval", "1s"]);
            let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            let missing = |error| format!("cannot start serf: {error}; install the Debian package serf");
            group.members.push(spawned.map_err(missing)?);
        }
        let began = Instant::now();
        while members(&rpc[0])? < Self::SIZE {
            if began.elapsed() > Duration::from_secs(30) {
                return Err("the serf agents did not form a cluster".into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(group)
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = u64> {
        self.members.iter().map(|member| member.id().into())
    }
}

/// Returns the version of serf.
pub(super) fn version() -> Result<String, Failure> {
    let output = Command::new("serf").arg("version").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Returns the number of members that an agent knows; 0 while it does not answer.
fn members(rpc: &str) -> Result<usize, Failure> {
    let output = Command::new("serf").args(["members", "-status", "alive", "-rpc-addr", rpc]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().count())
}
