//! Reads the counters of the node and of its replicas.

use std::fs;

use icefield_api::{NetworkCounters, NodeCounters, ProcessCounters, ReplicaCounters};
use icefield_openmetrics::exposition::own_process;
use procfs::FromRead as _;
use procfs::net::InterfaceDeviceStatus;

use super::MetricsCollector;
use crate::usage::ReplicaMeasurement;

impl MetricsCollector {
    /// Reads all counters. It blocks.
    pub(super) fn counters(&self) -> NodeCounters {
        let (known, fetches) = {
            let facts = self.state();
            (facts.replicas.clone(), facts.fetches)
        };
        let used = self.volumes.of(known.values().flat_map(|facts| facts.volumes.values().cloned()).collect());
        let mut running = self.runs.measure(&self.dirs, std::time::Duration::ZERO);
        let replicas = known.into_iter().map(|(replica, facts)| {
            let measured = running.remove(&replica);
            let volumes =
                facts.volumes.into_iter().filter_map(|(name, (directory, _))| Some((name, *used.get(&directory)?)));
            ReplicaCounters {
                replica,
                image: facts.image.into(),
                process: measured.as_ref().map(|one| ProcessCounters { cpu_time: one.cpu_time, memory: one.memory }),
                throttled_time: measured.as_ref().map_or(0, ReplicaMeasurement::throttled_time),
                network: measured.as_ref().and_then(container_network_counters),
                oom_kills: facts.oom_kills,
                last_exit: facts.last_exit,
                volumes: volumes.take(64).collect(),
            }
        });
        let replicas = replicas.collect();
        let network = network_of("self").unwrap_or_default();
        NodeCounters { replicas, network, agent: own_process(), dns_queries: self.dns_queries.get(), fetches }
    }
}

/// Returns the traffic counters of a container with its own network namespace.
fn container_network_counters(replica: &ReplicaMeasurement) -> Option<NetworkCounters> {
    replica.spec.sandbox.as_ref()?;
    let processes = replica.groups.iter().find_map(|group| fs::read_to_string(group.join("cgroup.procs")).ok())?;
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    let process = processes.lines().next()?;
    (namespace(process)? != namespace("self")?).then(|| network_of(process))?
}

/// Returns the traffic counters of a process's network namespace.
fn network_of(process: &str) -> Option<NetworkCounters> {
    let InterfaceDeviceStatus(devices) = InterfaceDeviceStatus::from_file(format!("/proc/{process}/net/dev")).ok()?;
    let add = |sum: &mut [u64; 2], more: [u64; 2]| *sum = [0, 1].map(|way| sum[way].saturating_add(more[way]));
    let mut sum = NetworkCounters::default();
    // The traffic of bridges and of containers would count twice, and vanish with them.
    let is_inner =
        |name: &str| name == "lo" || ["veth", "podman", "docker", "br-"].iter().any(|start| name.starts_with(start));
    for device in devices.values().filter(|device| !is_inner(&device.name)) {
        add(&mut sum.bytes, [device.recv_bytes, device.sent_bytes]);
        add(&mut sum.packets, [device.recv_packets, device.sent_packets]);
        add(&mut sum.dropped, [device.recv_drop, device.sent_drop]);
        add(&mut sum.errors, [device.recv_errs, device.sent_errs]);
    }
    Some(sum)
}
