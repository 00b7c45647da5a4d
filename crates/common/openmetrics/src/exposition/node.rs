//! The metrics of a node's replicas, under the names of cAdvisor and the kubelet.

use std::fmt;

use icefield_api::{LastExit, NetworkCounters, NodeCounters, ReplicaCounters, VolumeCounters};
use icefield_spec::{Image, Run};

use super::{Exposition, Family, pod, pod_name};
use crate::namespace_of;

/// Returns the value of the label `image`. It never has a program's arguments, which may be long.
pub fn image_of(run: &Run) -> String {
    match run {
        Run::Container(container) => match &container.image {
            Image::Registry(name) => name.clone(),
            Image::Archive { archive } => format!("archive:{archive}"),
            Image::Dockerfile(dockerfile) => format!("dockerfile:{}", dockerfile.context.as_deref().unwrap_or("-")),
            Image::Nix { .. } => "nix:image".into(),
        },
        _ => run.command().first().map_or_else(|| run.kind().into(), |program| format!("{}:{program}", run.kind())),
    }
}

/// Writes the metrics of a node.
pub fn expose_node(out: &mut Exposition<'_>, node: &str, counters: &NodeCounters) -> fmt::Result {
    let each = |mut family: Family<'_>, value: &dyn Fn(&ReplicaCounters) -> Option<f64>| {
        counters.replicas.iter().try_for_each(|replica| {
            let labels = [("node", node), ("image", replica.image.as_str())];
            value(replica).map_or(Ok(()), |value| family.add_pod(pod(&replica.replica), &labels, value))
        })
    };
    each(
        out.counter("container_cpu_usage_seconds", "CPU time consumed by a replica since it started.")?,
        &|replica| Some(replica.process?.cpu_time as f64 / 1e6),
    )?;
    each(
        out.gauge("container_memory_working_set_bytes", "Working set of a replica, excluding reclaimable page cache.")?,
        &|replica| Some(replica.process?.memory as f64),
    )?;
    each(
        out.counter("container_cpu_cfs_throttled_seconds", "Time for which a replica was CPU-throttled.")?,
        &|replica| replica.process.map(|_| replica.throttled_time as f64 / 1e6),
    )?;
    each(out.counter("container_oom_events", "Number of OOM kills in a replica.")?, &|replica| {
        Some(replica.oom_kills as f64)
    })?;
    each(
        out.gauge("kube_pod_container_status_last_terminated_exitcode", "The exit code of a replica's last run.")?,
        &|replica| Some(replica.last_exit?.code.into()),
    )?;
    let mut reasons =
        out.gauge("kube_pod_container_status_last_terminated_reason", "Reason for a replica's last termination.")?;
    for replica in &counters.replicas {
        let reason = match replica.last_exit {
            None => continue,
            Some(LastExit { out_of_memory: true, .. }) => "OOMKilled",
            Some(LastExit { code: 0, .. }) => "Completed",
            Some(_) => "Error",
        };
        reasons.add_pod(pod(&replica.replica), &[("reason", reason)], 1)?;
    }
    networks(out, node, counters)?;
    volumes(out, node, counters)?;
    let mut queries = out.counter("icefield_dns_queries", "Number of DNS queries received by this node.")?;
    for (outcome, count) in ["answered", "forwarded", "dropped"].into_iter().zip(counters.dns_queries) {
        queries.add(&[("node", node), ("outcome", outcome)], count as f64)?;
    }
    let mut fetches = out.counter("icefield_cache_fetches", "The closures and packages that this node has fetched.")?;
    for (outcome, count) in ["done", "failed"].into_iter().zip(counters.fetches) {
        fetches.add(&[("node", node), ("outcome", outcome)], count as f64)?;
    }
    out.process(counters.agent)
}

/// Writes the traffic. As with cAdvisor, a replica in the node's network shows that of the whole node.
fn networks(out: &mut Exposition<'_>, node: &str, counters: &NodeCounters) -> fmt::Result {
    let values = |network: NetworkCounters| [network.bytes, network.packets, network.dropped, network.errors];
    for (kind, noun) in ["bytes", "packets", "packets_dropped", "errors"].into_iter().enumerate() {
        for (way, verb) in ["receive", "transmit"].into_iter().enumerate() {
            let name = format!("container_network_{verb}_{noun}");
            let mut family = out.counter(&name, "Traffic of a replica's network namespace: its own, or the node's.")?;
            for replica in counters.replicas.iter().filter(|replica| replica.process.is_some()) {
                let interface = if replica.network.is_some() { "own" } else { "node" };
                let value = values(replica.network.unwrap_or(counters.network))[kind][way];
                family.add_pod(pod(&replica.replica), &[("node", node), ("interface", interface)], value as f64)?;
            }
        }
    }
    Ok(())
}

fn volumes(out: &mut Exposition<'_>, node: &str, counters: &NodeCounters) -> fmt::Result {
    let values = |volume: &VolumeCounters| [volume.used, volume.capacity, volume.inodes, volume.inodes_used];
    let metrics = [
        ("kubelet_volume_stats_used_bytes", "The size of a volume's files."),
        ("kubelet_volume_stats_capacity_bytes", "The declared size of a volume, or else that of its file system."),
        ("kubelet_volume_stats_inodes", "The inodes of a volume's file system."),
        ("kubelet_volume_stats_inodes_used", "The used inodes of a volume's file system."),
    ];
    for (at, (name, help)) in metrics.into_iter().enumerate() {
        let mut family = out.gauge(name, help)?;
        for ReplicaCounters { replica, volumes, .. } in &counters.replicas {
            for (volume, counters) in volumes {
                let claim = format!("{volume}-{}", pod_name(&replica.service, replica.index));
                let labels =
                    [("node", node), ("namespace", namespace_of(&replica.service)), ("persistentvolumeclaim", &claim)];
                family.add(&labels, values(counters)[at] as f64)?;
            }
        }
    }
    Ok(())
}
