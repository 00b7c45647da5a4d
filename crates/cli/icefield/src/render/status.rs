use icefield_api::{ConditionKind, NodeState, NodeStatus, ReplicaState, ServiceStatus, Status};
use icefield_command::environment::now;
use icefield_command::paint::{Painted, style};

use crate::render::conditions::{conditions, find};
use crate::render::namespace::own_namespace;
use crate::render::rollout_state::rollout_state;
use crate::render::{Table, backups, bases, jobs, nodes, scaled, sizes, standbys, time};

/// Returns the whole status of a cluster in at most `rows` lines. If it does not fit, replicas and volumes are omitted first.
pub(crate) fn status(status: &Status, rows: usize) -> String {
    let head = head(status);
    let services = services(&status.services);
    let jobs = jobs(&status.jobs);
    let bases = bases(&status.bases);
    let nodes = nodes(&status.nodes, &status.conditions);
    let replicas = replicas(&status.services);
    let blocks = |parts: &[&str]| {
        let parts: Vec<&str> = parts.iter().copied().filter(|part| !part.is_empty()).collect();
        parts.join("\n")
    };
    let sizes = sizes(sized(status).filter(|(_, size)| size.is_notable()));
    let backups = backups(&status.backups, now());
    let standbys = standbys(&status.standbys, now());
    let whole = blocks(&[&head, &services, &sizes, &jobs, &replicas, &standbys, &backups, &bases, &nodes]);
    if whole.lines().count() <= rows {
        return whole;
    }
    let without_replicas = blocks(&[&head, &services, &jobs, &bases, &nodes]);
    if without_replicas.lines().count() <= rows {
        return without_replicas;
    }
    let mut cut: Vec<&str> = without_replicas.lines().take(rows.saturating_sub(1)).collect();
    cut.push("…");
    cut.iter().map(|line| format!("{line}\n")).collect()
}

/// Returns a service with its replicas and their nodes. `status` must hold nothing else.
pub(crate) fn service(status: &Status) -> String {
    let parts = [
        conditions(&status.conditions),
        services(&status.services),
        sizes(sized(status)),
        replicas(&status.services),
        standbys(&status.standbys, now()),
        backups(&status.backups, now()),
        nodes(&status.nodes, &status.conditions),
    ];
    parts.iter().filter(|part| !part.is_empty()).cloned().collect::<Vec<_>>().join("\n")
}

fn sized(status: &Status) -> impl Iterator<Item = (&icefield_spec::ServiceName, &icefield_api::Sizing)> {
    status.services.iter().filter_map(|service| Some((&service.name, service.size.as_ref()?)))
}

fn head(status: &Status) -> String {
    let has_space = |node: &&NodeStatus| {
        find(&status.conditions, ConditionKind::DiskPressure, "node", node.name.as_str()).is_none()
    };
    let ready = status.nodes.iter().filter(|node| node.state == NodeState::Ready).filter(has_space).count();
    let cluster = status.cluster.as_ref().map_or("no spec applied yet".to_owned(), |name| format!("cluster {name}"));
    let leader = status.leader.as_deref().unwrap_or("none");
    let servers = status.servers.len();
    let moving = status.rebalance.map_or(String::new(), |rebalance| {
        format!("rebalancing: {} of {} moves left\n", rebalance.left, rebalance.moves)
    });
    let reserved = super::proposal::reservations("reserved", &status.reservations);
    let backup = status.cluster_backup.as_ref().map(cluster_backup).unwrap_or_default();
    let held = status.hold.as_ref().map_or(String::new(), |hold| {
        let nodes: Vec<&str> = hold.nodes.iter().map(|node| node.as_str()).collect();
        format!(
            "{}: {} unreachable since {}, probably a network partition; their replicas are not replaced before {}\n",
            style("held").yellow(),
            nodes.join(", "),
            time(hold.since, "%H:%M:%S"),
            time(hold.until, "%H:%M:%S")
        )
    });
    format!(
        "{} · {ready}/{} nodes ready · leader {leader} of {servers} · {}\n{}{moving}{reserved}{held}{backup}",
        style(cluster).bold(),
        status.nodes.len(),
        status.api,
        conditions(&status.conditions),
    )
}

fn cluster_backup(status: &icefield_api::ClusterBackupStatus) -> String {
    let ago = |at| icefield_cluster::state::ago(icefield_command::environment::now(), at);
    let latest = status.latest.as_ref().map_or_else(|| style("none").yellow().to_string(), |latest| ago(latest.time));
    let outcome = if status.verify.error.is_some() { "failed" } else { "passed" };
    let verified =
        status.verify.finished.map(|at| format!(" · test restore {outcome} {}", ago(at))).unwrap_or_default();
    format!("last backup of the control plane: {latest}{verified} · {}\n", status.target)
}

/// Renders the service table.
pub(crate) fn services(services: &[ServiceStatus]) -> String {
    if services.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["SERVICE", "HEALTHY", "NAMESPACE", "PRIORITY", "REVISION", "ROLLOUT", "NOTE"]);
    let mut scales = Vec::new();
    for service in services {
        let healthy = match service.unknown {
            0 => format!("{}/{}", service.healthy, service.desired),
            _ => format!("?/{}", service.desired),
        };
        scales.extend(service.scale.as_ref().map(|scale| match service.auto {
            Some(_) => format!("{}: {}\n", service.name, icefield_api::ScalingBlocker::Pinned),
            None => format!("{}\n", scaled(&service.name, scale)),
        }));
        let healthy = match service.healthy {
            _ if service.unknown > 0 => style(healthy).yellow(),
            n if n >= service.desired => style(healthy).green(),
            0 => style(healthy).red(),
            _ => style(healthy).yellow(),
        };
        let (rollout, note) = match &service.rollout {
            Some(rollout) => (rollout_state(rollout.state).to_string(), rollout.message.clone()),
            None => (String::new(), String::new()),
        };
        let healthy = match service.auto {
            _ if service.daemon => format!("{healthy} daemon"),
            Some([_, max]) if service.is_asleep() => format!("{} auto 0-{max}", style("asleep").green()),
            Some([min, max]) => format!("{healthy} auto {min}-{max}"),
            None => healthy.to_string(),
        };
        table.row([
            service.name.to_string(),
            healthy,
            own_namespace(&service.name, service.namespace.as_ref()),
            if service.priority == 0 { String::new() } else { service.priority.to_string() },
            service.revision.short(),
            rollout,
            note,
        ]);
    }
    table.render() + &scales.concat() + &services.iter().filter_map(floating_ip).collect::<String>()
}

fn floating_ip(service: &ServiceStatus) -> Option<String> {
    let floating = service.floating_ip.as_ref()?;
    let holders: Vec<&str> = floating.holders.iter().map(icefield_spec::Name::as_str).collect();
    let holders = if holders.is_empty() { "no node".into() } else { holders.join(", ") };
    Some(format!("{}: floating IP {} on {holders}\n", service.name, floating.address))
}

/// Renders the replica table.
pub(crate) fn replicas(services: &[ServiceStatus]) -> String {
    if services.iter().all(|service| service.replicas.is_empty()) {
        return String::new();
    }
    let mut table = Table::new(["REPLICA", "NODE", "STATE", "PID", "IP", "PORTS", "RESTARTS", "NOTE"]);
    for service in services {
        for replica in &service.replicas {
            let ports: Vec<String> = replica.ports.iter().map(|(name, port)| format!("{name}={port}")).collect();
            table.row([
                format!("{}/{}", service.name, replica.index),
                replica.node.as_ref().map(ToString::to_string).unwrap_or_default(),
                replica_state(replica.state).to_string(),
                replica.pid.map(|pid| pid.to_string()).unwrap_or_default(),
                replica.ip.map(|ip| ip.to_string()).unwrap_or_default(),
                ports.join(" "),
                if replica.restarts > 0 { replica.restarts.to_string() } else { String::new() },
                replica.message.clone().unwrap_or_default(),
            ]);
        }
    }
    table.render()
}

fn replica_state(state: ReplicaState) -> Painted {
    match state {
        ReplicaState::Healthy | ReplicaState::Completed => style(state).green(),
        ReplicaState::Unhealthy | ReplicaState::Failed | ReplicaState::CrashLoop => style(state).red(),
        _ => style(state).yellow(),
    }
}
