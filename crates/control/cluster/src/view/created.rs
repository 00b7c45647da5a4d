//! Short descriptions of newly declared objects, for a plan report.

use icefield_spec::{Job, LogSink, Machine, Node, Pool, Quota, Schedule, Service};

use crate::count::count;

pub(super) fn node(node: &Node) -> String {
    size(&node.machine)
}

pub(super) fn pool(pool: &Pool) -> String {
    format!("{} of {}", count(pool.count.into(), "node"), size(&pool.machine))
}

fn size(machine: &Machine) -> String {
    let cpu = if machine.detect_cpu { "as detected".into() } else { machine.cpu.to_string() };
    let memory = if machine.detect_memory { "as detected".into() } else { machine.memory.to_string() };
    let mut parts = vec![format!("cpu {cpu}"), format!("memory {memory}")];
    parts.extend(machine.resources.iter().map(|(resource, amount)| format!("{resource} {amount}")));
    parts.join(", ")
}

pub(super) fn quota(quota: &Quota) -> String {
    let limits = [
        quota.replicas.map(|max| format!("at most {max} replicas")),
        quota.cpu.map(|max| format!("cpu {max}")),
        quota.memory.map(|max| format!("memory {max}")),
    ];
    let priority = (quota.max_priority != 0).then(|| format!("priorities up to {}", quota.max_priority));
    let others = quota.resources.iter().map(|(resource, max)| format!("{resource} {max}"));
    let mut limits: Vec<String> = limits.into_iter().flatten().chain(others).chain(priority).collect();
    limits.extend(quota.domains.iter().map(|host| format!("domain {host}")));
    limits.extend(quota.ports.iter().map(|port| format!("port {port}")));
    match &quota.team {
        _ if limits.is_empty() => "no quota".into(),
        Some(team) => format!("together with {team}: {}", limits.join(", ")),
        None => limits.join(", "),
    }
}

pub(super) fn service(service: &Service) -> String {
    let mut parts = vec![match service.daemon {
        true => "one replica on every node that fits".to_owned(),
        false => count(service.replicas.into(), "replica"),
    }];
    let routes = service.gateway.as_ref().map(|gateway| (gateway.routes.len() + gateway.streams.len()) as u64);
    parts.extend(routes.map(|routes| format!("a gateway with {}", count(routes, "route"))));
    let floating = service.gateway.as_ref().and_then(|gateway| gateway.floating_ip.as_ref());
    parts.extend(floating.map(|floating| format!("floating IP {}", floating.address)));
    parts.extend(service.gateway.iter().flat_map(|gateway| &gateway.domain).map(|domain| format!("domain {domain}")));
    parts.extend(service.namespace.as_ref().map(|namespace| format!("namespace {namespace}")));
    if service.priority != 0 {
        parts.push(format!("priority {}", service.priority));
    }
    parts.join(", ")
}

pub(super) fn log_sink(sink: &LogSink) -> String {
    let services: Vec<String> = sink.services.iter().map(ToString::to_string).collect();
    match (&sink.namespace, services.is_empty()) {
        (_, false) => format!("receives the logs of {}", services.join(", ")),
        (Some(namespace), true) => format!("receives the logs of namespace {namespace}"),
        (None, true) => "receives all logs".into(),
    }
}

pub(super) fn job(job: &Job) -> String {
    let times = |schedule: &Schedule| format!("runs at {:?} {}", schedule.cron, schedule.timezone);
    job.schedule.as_ref().map_or_else(|| "runs once".into(), times)
}
