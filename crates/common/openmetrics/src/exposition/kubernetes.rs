//! The cluster under the names of kube-state-metrics. A replica is a pod with one container.
//!
//! Of mutually exclusive states, only the current one has a series. That halves the output without changing sums.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use icefield_api::{NodeState, NodeStatus, ReplicaState, ReplicaStatus, ServiceStatus, Status};
use icefield_spec::{Name, SecretName, Service, Size, Spec};

use super::{Exposition, Family, image_of, pod_name};
use crate::namespace_of;

/// A replica with everything that its metrics depend on.
struct Pod<'a> {
    service: &'a ServiceStatus,
    declared: &'a Service,
    replica: &'a ReplicaStatus,
    node: Option<&'a NodeStatus>,
}

impl Pod<'_> {
    fn add(&self, family: &mut Family<'_>, more: &[(&str, &str)], value: impl Into<f64>) -> fmt::Result {
        family.add_pod((&self.service.name, self.replica.index), more, value)
    }

    fn size(&self) -> Size {
        self.service.size.as_ref().map_or(self.declared.unit.size(), |size| size.requested)
    }

    const fn phase(&self) -> &'static str {
        match self.replica.state {
            ReplicaState::Pending | ReplicaState::Starting => "Pending",
            ReplicaState::Running | ReplicaState::Healthy | ReplicaState::Unhealthy | ReplicaState::Stopping => {
                "Running"
            }
            ReplicaState::Failed | ReplicaState::CrashLoop => "Failed",
            ReplicaState::Completed => "Succeeded",
            ReplicaState::Unknown => "Unknown",
        }
    }
}

/// Returns the Kubernetes workload kind that corresponds to a service.
fn kind_of(service: &Service) -> &'static str {
    match service {
        Service { daemon: true, .. } => "DaemonSet",
        _ if service.unit.singleton || !service.unit.volumes.is_empty() => "StatefulSet",
        _ => "Deployment",
    }
}

/// Writes the metrics of all replicas, services, namespaces and nodes. `secrets` has the namespace and the name of each secret.
pub fn expose_kubernetes(
    out: &mut Exposition<'_>,
    spec: &Spec,
    status: &Status,
    secrets: &[(Option<Name>, SecretName)],
) -> fmt::Result {
    let nodes: BTreeMap<&Name, &NodeStatus> = status.nodes.iter().map(|node| (&node.name, node)).collect();
    let services: Vec<_> =
        status.services.iter().filter_map(|service| Some((service, spec.services.get(&service.name)?))).collect();
    let mut pods = Vec::new();
    for (service, declared) in &services {
        // A replica that is being stopped elsewhere follows the one with its index, and would repeat its series.
        for replica in service.replicas.chunk_by(|one, other| one.index == other.index).map(|same| &same[0]) {
            pods.push(Pod {
                service,
                declared,
                replica,
                node: replica.node.as_ref().and_then(|node| nodes.get(node).copied()),
            });
        }
    }
    pod_facts(out, &pods)?;
    pod_states(out, &pods)?;
    workloads(out, &services)?;
    let mut claims = out.gauge("kube_persistentvolumeclaim_info", "Information about a replica's volume.")?;
    for Pod { service, declared, replica, .. } in &pods {
        for volume in declared.unit.volumes.keys() {
            let claim = format!("{volume}-{}", pod_name(&service.name, replica.index));
            claims.add(&[("namespace", namespace_of(&service.name)), ("persistentvolumeclaim", &claim)], 1)?;
        }
    }
    let mut known = out.gauge("kube_secret_info", "Information about a secret.")?;
    for (namespace, name) in secrets {
        known
            .add(&[("namespace", namespace.as_ref().map_or("default", Name::as_str)), ("secret", name.as_str())], 1)?;
    }
    let namespaces: BTreeSet<&str> = spec.namespaces.keys().map(Name::as_str).chain(["default"]).collect();
    for (name, help) in [
        ("kube_namespace_labels", "Information about a namespace."),
        ("kube_namespace_created", "Present for each namespace; the creation time is not tracked."),
    ] {
        let mut family = out.gauge(name, help)?;
        namespaces.iter().try_for_each(|namespace| family.add(&[("namespace", namespace)], 1))?;
    }
    let each = |mut family: Family<'_>, value: fn(&NodeStatus) -> f64| {
        status.nodes.iter().try_for_each(|node| family.add(&[("node", node.name.as_str())], value(node)))
    };
    each(out.gauge("kube_node_info", "Information about a node.")?, |_| 1.0)?;
    each(out.gauge("machine_cpu_cores", "Allocatable CPU cores of a node.")?, |node| node.cpu.millis() as f64 / 1e3)?;
    each(out.gauge("machine_memory_bytes", "Allocatable memory of a node.")?, |node| node.memory.get() as f64)
}

fn pod_facts(out: &mut Exposition<'_>, pods: &[Pod<'_>]) -> fmt::Result {
    let mut family = out.gauge("kube_pod_info", "Information about a replica.")?;
    for pod in pods {
        let labels = [
            ("node", pod.node.map_or("", |node| node.name.as_str())),
            ("pod_ip", pod.node.and_then(|node| node.address.as_deref()).unwrap_or_default()),
            ("created_by_kind", kind_of(pod.declared)),
            ("created_by_name", pod.service.name.name()),
            ("priority_class", &pod.service.priority.to_string()),
        ];
        pod.add(&mut family, &labels, 1)?;
    }
    let mut family = out.gauge("kube_pod_container_info", "The image or executable of a replica.")?;
    pods.iter().try_for_each(|pod| pod.add(&mut family, &[("image", &image_of(&pod.declared.unit.run))], 1))?;
    let mut family =
        out.gauge("kube_pod_status_qos_class", "QoS class of a replica; all may burst above their CPU request.")?;
    pods.iter().try_for_each(|pod| pod.add(&mut family, &[("qos_class", "Burstable")], 1))?;
    let mut family =
        out.gauge("kube_pod_container_resource_requests", "CPU cores and memory bytes requested by a replica.")?;
    for pod in pods {
        pod.add(&mut family, &[("resource", "cpu")], pod.size().cpu.millis() as f64 / 1e3)?;
        pod.add(&mut family, &[("resource", "memory")], pod.size().memory.get() as f64)?;
    }
    let mut family = out.gauge(
        "kube_pod_container_resource_limits",
        "Resource limits of a replica: its node's CPU cores and its own memory limit.",
    )?;
    for pod in pods {
        pod.node.map_or(Ok(()), |node| pod.add(&mut family, &[("resource", "cpu")], node.cpu.millis() as f64 / 1e3))?;
        pod.add(&mut family, &[("resource", "memory")], pod.size().memory.get() as f64)?;
    }
    Ok(())
}

fn pod_states(out: &mut Exposition<'_>, pods: &[Pod<'_>]) -> fmt::Result {
    let mut family = out.gauge("kube_pod_status_phase", "The phase of a replica.")?;
    pods.iter().try_for_each(|pod| pod.add(&mut family, &[("phase", pod.phase())], 1))?;
    let mut family = out.gauge("kube_pod_status_reason", "1 if the node of a replica is lost.")?;
    let is_lost = |pod: &Pod<'_>| pod.node.is_some_and(|node| node.state == NodeState::Lost);
    pods.iter().try_for_each(|pod| pod.add(&mut family, &[("reason", "NodeLost")], u8::from(is_lost(pod))))?;
    let mut family =
        out.counter("kube_pod_container_status_restarts", "Number of restarts after a replica exited unexpectedly.")?;
    pods.iter().try_for_each(|pod| pod.add(&mut family, &[], pod.replica.restarts))?;
    let only = |mut family: Family<'_>, more: &[(&str, &str)], test: fn(&Pod<'_>) -> bool| {
        pods.iter().filter(|pod| test(pod)).try_for_each(|pod| pod.add(&mut family, more, 1))
    };
    let has_failed = |pod: &Pod<'_>| pod.phase() == "Failed";
    let unplaced = out.gauge("kube_pod_status_scheduled", "1 if a replica is not placed on any node.")?;
    only(unplaced, &[("condition", "false")], |pod| pod.replica.node.is_none())?;
    only(out.gauge("kube_pod_container_status_ready", "1 if a replica is healthy.")?, &[], |pod| {
        pod.replica.state == ReplicaState::Healthy
    })?;
    only(out.gauge("kube_pod_container_status_running", "1 if a replica's process is running.")?, &[], |pod| {
        pod.phase() == "Running"
    })?;
    only(out.gauge("kube_pod_container_status_waiting", "1 if a replica is waiting to start.")?, &[], |pod| {
        pod.phase() == "Pending"
    })?;
    only(out.gauge("kube_pod_container_status_terminated", "1 if a replica's process has exited.")?, &[], has_failed)?;
    let paused = out.gauge("kube_pod_container_status_waiting_reason", "1 if a replica is in restart backoff.")?;
    only(paused, &[("reason", "CrashLoopBackOff")], has_failed)
}

fn workloads(out: &mut Exposition<'_>, services: &[(&ServiceStatus, &Service)]) -> fmt::Result {
    for kind in ["Deployment", "StatefulSet", "DaemonSet"] {
        let label = kind.to_lowercase();
        let name = format!("kube_{label}_labels");
        let mut family = out
            .gauge(&name, "Information about a service. Singletons and services with volumes count as StatefulSets.")?;
        let mut own = services.iter().filter(|(_, declared)| kind_of(declared) == kind);
        own.try_for_each(|(service, _)| family.add_service((&label, &service.name), &[], 1))?;
    }
    let each = |mut family: Family<'_>, label: &str, value: fn(&ServiceStatus, &Service) -> Option<u32>| {
        services.iter().try_for_each(|(service, declared)| {
            value(service, declared).map_or(Ok(()), |value| family.add_service((label, &service.name), &[], value))
        })
    };
    let available =
        out.gauge("kube_deployment_status_replicas_available", "Number of healthy replicas of a service.")?;
    each(available, "deployment", |service, _| Some(service.healthy))?;
    let unavailable =
        out.gauge("kube_deployment_status_replicas_unavailable", "Number of unavailable replicas of a service.")?;
    each(unavailable, "deployment", |service, _| Some(service.desired.saturating_sub(service.healthy)))?;
    let with_ports = |_: &ServiceStatus, declared: &Service| (!declared.unit.ports.is_empty()).then_some(1);
    each(out.gauge("kube_service_info", "A service with ports.")?, "service", with_ports)?;
    each(out.gauge("kube_endpoint_info", "A service with ports.")?, "endpoint", with_ports)?;
    let files = out.gauge("kube_configmap_info", "A service with configuration files.")?;
    each(files, "configmap", |_, declared| (!declared.unit.files.is_empty()).then_some(1))
}
