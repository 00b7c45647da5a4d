mod etcd;
mod grpc;
mod http;
mod load;

use std::time::Duration;

use serde::Serialize;

use self::load::{Load, WriteResults};
use crate::machine::Machine;
use crate::server_group::ServerGroup;
use crate::{Common, Failure};

/// The size of each written value, in bytes.
const VALUE: usize = 256;

/// The number of writes per second that three members commit, compared with etcd in the same run.
#[derive(Debug, Serialize)]
pub(crate) struct RaftWrites {
    name: &'static str,
    measures: &'static str,
    clients: usize,
    rounds: usize,
    seconds_each: f64,
    icefield: WriteResults,
    etcd: WriteResults,
    etcd_version: String,
    /// Icefield's writes per second divided by etcd's: the median over the rounds.
    ratio: f64,
    goal: f64,
    pub(crate) met: bool,
    machine: Machine,
}

/// Measures Icefield and etcd in turn. Each measurement takes the time `each`.
///
/// Each client has its own connection to the leader and one write in flight: for Icefield a note of 256 bytes, for etcd
/// a put of the same size. All members are on loopback and write to the same disk, and each waits for it (fsync).
pub(crate) async fn measure(
    common: &Common,
    clients: usize,
    rounds: usize,
    each: Duration,
) -> Result<RaftWrites, Failure> {
    let icefield = ServerGroup::start(common).await?;
    let leader = icefield.leader().await?;
    let etcd = etcd::EtcdGroup::start().await?;
    let etcd_leader = etcd.leader().await?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    let mut ratios = Vec::new();
    let load = Load { clients, length: each };
    // The first round warms up both systems and does not count.
    for round in 0..=rounds {
        let our = load.run(|client| http::NoteWriter::open(leader.clone(), client)).await?;
        let their = load.run(|client| grpc::EtcdConnection::open(etcd_leader.clone(), client)).await?;
        if round > 0 {
            ratios.push(our.rate() / their.rate());
            ours.push(our);
            theirs.push(their);
        }
    }
    ratios.sort_by(f64::total_cmp);
    let ratio = ratios[ratios.len() / 2];
    let goal = if clients > 1 { 1.5 } else { 1.0 };
    Ok(RaftWrites {
        name: "raft-writes",
        measures: "committed writes of 256 bytes on three members with fsync, one in flight per client",
        clients,
        rounds,
        seconds_each: each.as_secs_f64(),
        icefield: WriteResults::of(ours),
        etcd: WriteResults::of(theirs),
        etcd_version: etcd::version()?,
        ratio,
        goal,
        met: ratio >= goal,
        machine: Machine::this(),
    })
}
