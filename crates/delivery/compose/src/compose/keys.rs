//! Ranks the keys of the Compose specification that the translation has not consumed.

use crate::notes::Severity::{Blocking, Changed, Info};
use crate::notes::{Notes, Severity};
use crate::yaml::Yaml;

/// Rows of a severity, keys separated by spaces, and the consequence of dropping them. `key=value` matches only that value. The first
/// match wins.
pub(super) type KeyTable = [(Severity, &'static str, &'static str)];

/// Values that need no note, because they are what Icefield does anyway.
const EQUIVALENT: &str = "privileged=false use_api_socket=false oom_kill_disable=false runtime=runc runtime=crun isolation=default \
    ipc=private ipc=shareable cgroup=private build.privileged=false build.network=default ports.mode=ingress ports.mode=host \
    devices.permissions=rwm volumes.bind.propagation=rprivate driver=local driver=bridge driver=overlay ipam.driver=default \
    external=false internal=false enable_ipv4=true enable_ipv6=false depends_on.restart=false pre_start.privileged=false \
    deploy.update_config.failure_action=rollback";

const METADATA: &str = "only Docker and its tools read it";

pub(super) const SERVICE: &KeyTable = &[
    (
        Blocking,
        "privileged pre_start.privileged device_cgroup_rules",
        "containers get no such privileges on their node",
    ),
    (
        Blocking,
        "pid ipc=host uts cgroup",
        "containers cannot join such a namespace of their node or of another service",
    ),
    (Blocking, "use_api_socket provider models", "nodes run no Docker daemon"),
    (Blocking, "runtime isolation credential_spec", "nodes run Linux containers with Podman's default runtime"),
    (Blocking, "gpus deploy.resources.reservations.devices", "list the device files in devices"),
    (
        Blocking,
        "networks.ipv4_address networks.ipv6_address networks.link_local_ips",
        "addresses are assigned; use names",
    ),
    (Blocking, "external_links", "call NAME.PROJECT.icefield, and add an allow() rule to that project"),
    (Blocking, "post_start", "run it from the entry point, or in a job()"),
    (
        Blocking,
        "build.additional_contexts build.ssh build.privileged build.entitlements",
        "dockerfile() has no such option; build the image separately",
    ),
    (Changed, "ipc", "each container has its own IPC namespace and /dev/shm"),
    (Changed, "pre_stop", "the container only gets its stop signal"),
    (
        Changed,
        "cpus cpu_count cpu_percent cpu_shares cpu_quota cpu_period cpu_rt_period cpu_rt_runtime cpuset deploy.resources.limits.cpus",
        "CPU time is shared in proportion to cpu, without a limit",
    ),
    (
        Changed,
        "blkio_config cgroup_parent mem_swappiness memswap_limit oom_kill_disable oom_score_adj pids_limit storage_opt \
         deploy.resources.limits.pids security_opt userns_mode",
        "the node's defaults apply",
    ),
    (Changed, "group_add", "the process has only the groups of its user in the image"),
    (Changed, "dns dns_opt dns_search", "names outside the cluster go to the node's resolver"),
    (Changed, "domainname", "the domain is only part of an alias"),
    (
        Changed,
        "mac_address networks.mac_address networks.interface_name networks.driver_opts networks.priority networks.gw_priority",
        "a replica has one interface, which the cluster configures",
    ),
    (Changed, "platform build.platforms", "images must match the architecture of the nodes"),
    (
        Changed,
        "build.network build.extra_hosts build.shm_size build.ulimits build.isolation",
        "builds use Podman's defaults",
    ),
    (Changed, "depends_on.restart", "a service is not restarted together with its dependencies"),
    (Changed, "volumes.tmpfs", "a tmpfs has the default options, and counts as the replica's memory"),
    (Changed, "volumes.bind.propagation volumes.bind.recursive", "mounts have the default propagation"),
    (Changed, "devices.permissions", "the container may read and write the device"),
    (Changed, "deploy.restart_policy.window", "failures are forgotten once a replica is healthy"),
    (Changed, "pre_start.per_replica", "init steps run before each start of each replica"),
    (Changed, "pull_policy=never", "the image is pulled from its registry; use archive() for a local one"),
    (Info, "logging.driver=json-file logging.driver=local logging.options attach", "see `icefield logs`"),
    (Changed, "logging.driver", "logs stay on the node; ship them with log_sink()"),
    (Info, "pull_policy pull_refresh_after", "images are resolved when the project is applied"),
    (Info, "develop", "`icefield dev` rebuilds an image when its context changes"),
    (Info, "healthcheck.start_interval", "checks run often until the first one passes"),
    (
        Info,
        "labels label_file annotations deploy.labels build.labels build.tags build.provenance build.sbom ports.name ports.app_protocol \
         volumes.volume.labels",
        METADATA,
    ),
    (
        Info,
        "build.cache_from build.cache_to build.no_cache build.no_cache_filter build.pull",
        "builds use Podman's local cache",
    ),
    (
        Info,
        "deploy.placement deploy.rollback_config deploy.resources.reservations.generic_resources deploy.update_config.delay \
         deploy.update_config.failure_action deploy.update_config.monitor deploy.update_config.max_failure_ratio",
        "only Swarm reads it; see require, spread and rolling()",
    ),
];

/// The keys that apply to a whole replica, and so are not read for a sidecar.
pub(super) const SIDECAR: &KeyTable = &[
    (Blocking, "ports networks hostname extra_hosts", "it conflicts with network_mode"),
    (Blocking, "sysctls pre_start", "move it to the service whose network this one joins"),
    (
        Changed,
        "healthcheck restart deploy scale mem_limit mem_reservation shm_size ulimits read_only stop_signal stop_grace_period",
        "a sidecar shares the settings of its service, and is restarted when it exits",
    ),
    (Info, "container_name", "a sidecar has no name in the network"),
];

/// The keys that only a `service()` has.
pub(super) const JOB: &KeyTable = &[
    (Info, "healthcheck deploy.update_config deploy.endpoint_mode", "it does not apply to a job"),
    (Changed, "scale deploy.replicas deploy.mode", "a job runs once"),
];

pub(super) const NETWORK: &KeyTable = &[
    (Blocking, "driver enable_ipv4", "containers are always in the cluster's IPv4 network"),
    (Changed, "external", "other projects are in other namespaces; connect them with allow()"),
    (Changed, "internal", "the services of this network can reach the internet"),
    (Changed, "ipam enable_ipv6 driver_opts", "addresses come from the IPv4 range of network()"),
    (Info, "labels attachable", METADATA),
];

/// The keys of volumes, secrets and configs.
pub(super) const STORAGE: &KeyTable = &[
    (Blocking, "driver driver_opts template_driver", "there are no Docker plugins or drivers"),
    (Changed, "external", "Docker's data is not copied; see `icefield volume import`"),
    (Info, "labels", METADATA),
];

pub(super) const TOP_LEVEL: &KeyTable = &[(Info, "models", METADATA)];

/// Adds a note about `subject` for each key in `rest`, the unread part of the value at `path`. A key that no table has is blocking: Compose
/// rejects it too, or it is newer than these tables.
pub(super) fn report(tables: &[&KeyTable], path: &str, rest: &Yaml, subject: &str, notes: &mut Notes) {
    let setting = format!("{path}={}", rest.as_text());
    let is_listed = |keys: &str| keys.split_whitespace().any(|key| key == path || key == setting);
    if is_blank(rest) || is_listed(EQUIVALENT) {
        return;
    }
    if let Some((severity, _, consequence)) = tables.iter().copied().flatten().find(|(_, keys, _)| is_listed(keys)) {
        notes.add(*severity, subject, format!("{path} is dropped: {consequence}"));
    } else if let Yaml::Map(entries) = rest {
        for (key, value) in entries.iter().filter(|(key, _)| !key.starts_with("x-")) {
            let path = crate::starlark::one_line(&format!("{path}.{key}"));
            report(tables, path.trim_start_matches('.'), value, subject, notes);
        }
    } else {
        notes.add(Blocking, subject, format!("unknown key, or a value of the wrong type: {path}"));
    }
}

fn is_blank(value: &Yaml) -> bool {
    match value {
        Yaml::Null => true,
        Yaml::Text(text) => text.is_empty(),
        Yaml::List(items) => items.is_empty(),
        Yaml::Map(entries) => entries.is_empty(),
    }
}
