use std::collections::BTreeMap;

use icefield_placement::{Demand, Host};
use icefield_spec::{Bytes, Cpu, Name, Quota, Run, Service, ServiceName, Unit};

/// The nodes, services and quotas that an engine is given before anything runs.
#[derive(Debug, Clone, Default)]
pub(crate) struct InitialFleet {
    pub(crate) hosts: BTreeMap<Name, Host>,
    pub(crate) services: BTreeMap<ServiceName, Vec<Demand>>,
    pub(crate) quotas: BTreeMap<Name, Quota>,
}

impl InitialFleet {
    pub(crate) fn add_host(&mut self, host: Host) {
        self.hosts.insert(host.name.clone(), host);
    }

    pub(crate) fn add_service(&mut self, name: ServiceName, service: &Service) {
        self.services.insert(name, vec![Demand::whole(service)]);
    }

    /// Returns the number of desired replicas of all services.
    pub(crate) fn wanted(&self) -> u64 {
        self.services.values().flatten().map(|demand| demand.indexes.len() as u64).sum()
    }
}

/// Returns a name such as `node-7` or `service-12`.
pub(crate) fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(kind: &str, number: u32) -> N {
    format!("{kind}-{number}").parse().expect("a short word, a dash and a number are a name")
}

/// Returns node `number`. The nodes are in three zones in turn.
pub(crate) fn host(number: u32, cpu: u64, memory: u64) -> Host {
    let mut host = Host::new(name("node", number), Cpu::from_millis(cpu), Bytes::new(memory));
    host.labels.insert("zone".into(), zone(number));
    host
}

/// Returns the zone of node `number`: one of three, in turn.
pub(crate) fn zone(number: u32) -> String {
    format!("zone-{}", number % 3)
}

/// Returns a service with this many replicas. Its command contains `number`, so each service has its own revision.
pub(crate) fn service(number: u32, replicas: u32, cpu: u64, memory: u64) -> Service {
    let run = Run::Exec { command: vec!["serve".into(), number.to_string()] };
    Service::new(replicas, Unit::new(run, Cpu::from_millis(cpu), Bytes::new(memory)))
}
