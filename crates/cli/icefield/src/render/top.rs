use std::collections::BTreeMap;

use icefield_api::{NodeStatus, SCHEMA, ServiceStatus, Usage};
use icefield_placement::ReplicaId;
use icefield_spec::{Bytes, Cpu, Name, ServiceName};
use serde::Serialize;

use crate::render::{Table, amount, count};

/// The CPU time and memory that replicas use, between two measurements.
#[derive(Debug, Serialize)]
pub(crate) struct Top {
    schema: u32,
    replicas: Vec<TopReplica>,
    /// The nodes that did not report usage.
    silent: Vec<Name>,
}

#[derive(Debug, Serialize)]
struct TopReplica {
    replica: String,
    #[serde(skip)]
    service: ServiceName,
    node: Name,
    /// The CPU usage in millicores.
    cpu_millis: u64,
    /// The memory in bytes, and its limit if it has one.
    memory: u64,
    memory_limit: Option<u64>,
    restarts: u32,
}

/// The total resource usage of a group of replicas.
#[derive(Debug, Default)]
struct UsageTotals {
    replicas: usize,
    cpu: u64,
    memory: u64,
    limit: u64,
    has_unlimited: bool,
    restarts: u32,
}

impl Top {
    /// Computes usage from two samples. `services` provides the restart counts.
    pub(crate) fn new(before: &Usage, now: &Usage, services: &[ServiceStatus]) -> Self {
        let restarts: BTreeMap<ReplicaId, u32> = services
            .iter()
            .flat_map(|service| {
                let replicas = service.replicas.iter();
                replicas.map(|replica| (ReplicaId::new(service.name.clone(), replica.index), replica.restarts))
            })
            .collect();
        let mut replicas = Vec::new();
        for node in &now.nodes {
            let earlier = before.nodes.iter().find(|earlier| earlier.node == node.node && earlier.at < node.at);
            for used in &node.replicas {
                let same =
                    |earlier: &&icefield_api::ReplicaUsage| earlier.replica == used.replica && earlier.run == used.run;
                let earlier = earlier.and_then(|node| Some((node.at, node.replicas.iter().find(same)?)));
                // A replica that has just started has no earlier measurement.
                let cpu = earlier.map_or(0, |(at, earlier)| {
                    used.cpu_time.saturating_sub(earlier.cpu_time) / (node.at - at).get().max(1)
                });
                replicas.push(TopReplica {
                    replica: used.replica.to_string(),
                    service: used.replica.service.clone(),
                    node: node.node.clone(),
                    cpu_millis: cpu,
                    memory: used.memory.get(),
                    memory_limit: used.memory_limit.map(Bytes::get),
                    restarts: restarts.get(&used.replica).copied().unwrap_or(0),
                });
            }
        }
        replicas.sort_by(|one, other| (&one.service, &one.replica).cmp(&(&other.service, &other.replica)));
        Self { schema: SCHEMA, replicas, silent: now.unreachable.clone() }
    }

    /// Renders usage per replica.
    pub(crate) fn replicas(&self) -> String {
        let mut table = Table::new(["REPLICA", "NODE", "CPU", "MEMORY", "RESTARTS"]);
        for replica in &self.replicas {
            table.row([
                replica.replica.clone(),
                replica.node.to_string(),
                Cpu::from_millis(replica.cpu_millis).to_string(),
                of(replica.memory, replica.memory_limit),
                replica.restarts.to_string(),
            ]);
        }
        table.render() + &self.unreachable_warning()
    }

    /// Renders usage totals per service and per node.
    pub(crate) fn sums(&self, known: &[NodeStatus]) -> String {
        let mut services = BTreeMap::<&ServiceName, UsageTotals>::new();
        let mut nodes = BTreeMap::<&Name, UsageTotals>::new();
        for replica in &self.replicas {
            for sum in [services.entry(&replica.service).or_default(), nodes.entry(&replica.node).or_default()] {
                sum.replicas += 1;
                sum.cpu += replica.cpu_millis;
                sum.memory += replica.memory;
                sum.limit = sum.limit.saturating_add(replica.memory_limit.unwrap_or(0));
                sum.has_unlimited |= replica.memory_limit.is_none();
                sum.restarts += replica.restarts;
            }
        }
        let mut by_service = Table::new(["SERVICE", "REPLICAS", "CPU", "MEMORY", "RESTARTS"]);
        for (service, sum) in services {
            by_service.row(sum.cells(service.to_string(), None));
        }
        let mut by_node = Table::new(["NODE", "REPLICAS", "CPU", "MEMORY", "RESTARTS"]);
        for (name, sum) in nodes {
            let node = known.iter().find(|node| node.name == *name);
            by_node.row(sum.cells(name.to_string(), node.map(|node| (node.cpu, node.memory))));
        }
        format!("{}\n{}{}", by_service.render(), by_node.render(), self.unreachable_warning())
    }

    fn unreachable_warning(&self) -> String {
        match self.silent.len() {
            0 => String::new(),
            number => format!("\n{} did not report usage\n", count(number as u64, "node")),
        }
    }
}

impl UsageTotals {
    /// Returns the cells of a row. `capacity` is that of a node.
    fn cells(&self, name: String, capacity: Option<(Cpu, Bytes)>) -> [String; 5] {
        let cpu = Cpu::from_millis(self.cpu);
        let cpu = capacity.map_or_else(|| cpu.to_string(), |(all, _)| format!("{cpu} of {all}"));
        let limit = capacity.map(|(_, memory)| memory.get()).or((!self.has_unlimited).then_some(self.limit));
        [name, self.replicas.to_string(), cpu, of(self.memory, limit), self.restarts.to_string()]
    }
}

fn of(used: u64, limit: Option<u64>) -> String {
    let Some(limit) = limit else { return amount(Bytes::new(used)) };
    format!("{} of {}", amount(Bytes::new(used)), amount(Bytes::new(limit)))
}

#[cfg(test)]
mod tests {
    use icefield_api::{NodeUsage, ReplicaUsage};
    use icefield_spec::Millis;

    use super::*;

    fn usage(at: u64, replicas: &[(&str, u64, u64)]) -> Usage {
        let replicas = replicas.iter().map(|(replica, run, cpu_time)| ReplicaUsage {
            replica: replica.parse().unwrap(),
            run: *run,
            cpu_time: *cpu_time,
            memory: Bytes::new(10 << 20),
            memory_limit: Some(Bytes::new(64 << 20)),
        });
        let node = NodeUsage { node: "n1".parse().unwrap(), at: Millis::new(at), replicas: replicas.collect() };
        Usage { schema: SCHEMA, nodes: vec![node], unreachable: vec!["n2".parse().unwrap()] }
    }

    #[test]
    fn cpu_time_is_that_between_two_measurements() {
        let before = usage(10_000, &[("web/0", 1, 5_000_000), ("web/1", 1, 9_000_000)]);
        let now = usage(12_000, &[("web/0", 1, 5_500_000), ("web/1", 2, 100), ("web/2", 1, 100)]);
        let top = Top::new(&before, &now, &[]);
        let text = console::strip_ansi_codes(&top.replicas()).into_owned();
        insta::assert_snapshot!(text, @r"
        REPLICA  NODE  CPU   MEMORY          RESTARTS
        web/0    n1    250m  10MiB of 64MiB  0
        web/1    n1    0     10MiB of 64MiB  0
        web/2    n1    0     10MiB of 64MiB  0

        1 node did not report usage
        ");
    }
}
