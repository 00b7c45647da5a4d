//! The job types of Nomad's HTTP API. Durations are in nanoseconds.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

/// A job, as `POST /v1/jobs` takes it.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Job {
    /// The name, which is unique in its namespace.
    #[serde(rename = "ID")]
    pub id: String,
    pub(super) name: String,
    /// The kind: `service`, `system` or `batch`.
    pub r#type: &'static str,
    pub(super) priority: i32,
    pub(super) datacenters: Vec<&'static str>,
    pub(super) meta: BTreeMap<&'static str, String>,
    /// The schedule, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub periodic: Option<PeriodicConfig>,
    pub(super) task_groups: Vec<TaskGroup>,
}

/// The schedule of a job.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct PeriodicConfig {
    pub(super) enabled: bool,
    pub(super) spec_type: &'static str,
    pub(super) specs: Vec<String>,
    pub(super) time_zone: String,
    pub(super) prohibit_overlap: bool,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TaskGroup {
    pub(super) name: String,
    pub(super) count: u32,
    pub(super) constraints: Vec<Constraint>,
    pub(super) affinities: Vec<Affinity>,
    pub(super) spreads: Vec<Spread>,
    pub(super) networks: Vec<NetworkResource>,
    pub(super) services: Vec<Service>,
    pub(super) volumes: BTreeMap<String, VolumeRequest>,
    pub(super) restart_policy: RestartPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reschedule_policy: Option<ReschedulePolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) disconnect: Option<DisconnectStrategy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) update: Option<UpdateStrategy>,
    pub(super) shutdown_delay: u64,
    pub(super) tasks: Vec<Task>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Constraint {
    pub(super) l_target: String,
    pub(super) operand: &'static str,
    pub(super) r_target: String,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Affinity {
    pub(super) l_target: String,
    pub(super) operand: &'static str,
    pub(super) r_target: String,
    pub(super) weight: i32,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Spread {
    pub(super) attribute: String,
    pub(super) weight: u32,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NetworkResource {
    pub(super) reserved_ports: Vec<Port>,
    pub(super) dynamic_ports: Vec<Port>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Port {
    pub(super) label: String,
    pub(super) value: u16,
    pub(super) to: u16,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) provider: &'static str,
    pub(super) port_label: String,
    pub(super) checks: Vec<ServiceCheck>,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ServiceCheck {
    pub(super) name: &'static str,
    pub(super) r#type: &'static str,
    pub(super) path: String,
    pub(super) protocol: &'static str,
    pub(super) method: &'static str,
    pub(super) header: BTreeMap<String, [String; 1]>,
    #[serde(rename = "TLSSkipVerify")]
    pub(super) tls_skip_verify: bool,
    pub(super) interval: u64,
    pub(super) timeout: u64,
    pub(super) check_restart: Option<CheckRestart>,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CheckRestart {
    pub(super) limit: u32,
    pub(super) grace: u64,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct VolumeRequest {
    pub(super) name: String,
    pub(super) r#type: &'static str,
    pub(super) source: String,
    pub(super) read_only: bool,
    pub(super) sticky: bool,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct VolumeMount {
    pub(super) volume: String,
    pub(super) destination: String,
    pub(super) read_only: bool,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RestartPolicy {
    pub(super) attempts: u32,
    pub(super) interval: u64,
    pub(super) delay: u64,
    pub(super) mode: &'static str,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ReschedulePolicy {
    pub(super) attempts: u32,
    pub(super) unlimited: bool,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DisconnectStrategy {
    pub(super) replace: bool,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct UpdateStrategy {
    pub(super) max_parallel: u32,
    pub(super) health_check: &'static str,
    pub(super) min_healthy_time: u64,
    pub(super) healthy_deadline: u64,
    pub(super) progress_deadline: u64,
    pub(super) canary: u32,
    pub(super) auto_revert: bool,
    pub(super) auto_promote: bool,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Task {
    pub(super) name: String,
    pub(super) driver: &'static str,
    pub(super) user: String,
    pub(super) config: BTreeMap<&'static str, Value>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) resources: Resources,
    pub(super) templates: Vec<Template>,
    pub(super) volume_mounts: Vec<VolumeMount>,
    pub(super) kill_timeout: u64,
    pub(super) kill_signal: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lifecycle: Option<TaskLifecycle>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TaskLifecycle {
    pub(super) hook: &'static str,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Resources {
    #[serde(rename = "CPU")]
    pub(super) cpu: u64,
    #[serde(rename = "MemoryMB")]
    pub(super) memory_mb: u64,
    #[serde(rename = "MemoryMaxMB", skip_serializing_if = "Option::is_none")]
    pub(super) memory_max_mb: Option<u64>,
    pub(super) devices: Vec<RequestedDevice>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RequestedDevice {
    pub(super) name: String,
    pub(super) count: u64,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Template {
    pub(super) dest_path: String,
    pub(super) embedded_tmpl: String,
    pub(super) left_delim: String,
    pub(super) right_delim: String,
    pub(super) perms: String,
    pub(super) change_mode: &'static str,
    pub(super) envvars: bool,
}
