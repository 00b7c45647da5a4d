//! Sidecars, init steps, and the runtime options of containers.

use std::collections::BTreeSet;

use icefield_platforms::workload::Workload;
use icefield_spec::{Capability, ContainerOptions, ContainerTask, Name, Run};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::pod::PodBuilder;
use super::{Compiler, non_empty, quantity};

impl PodBuilder {
    /// Moves the user from the pod to its container, so that other containers do not inherit it.
    fn move_user_to_container(&mut self) {
        let Some(of_pod) = self.spec.security_context.as_mut().filter(|context| context.run_as_user.is_some()) else {
            return;
        };
        let own = self.container.security_context.get_or_insert_default();
        own.run_as_user = of_pod.run_as_user.take();
        own.run_as_group = of_pod.run_as_group.take();
    }
}

impl Compiler<'_> {
    /// Adds init steps and sidecars as init containers. Such a sidecar starts before the main container, and lets a Job complete.
    pub(super) fn tasks(&mut self, workload: &Workload<'_>, pod: &mut PodBuilder) {
        let Run::Container(main) = &workload.unit.run else { return };
        if main.tasks().next().is_none() {
            return;
        }
        if !main.sidecars.is_empty() && self.options.version.0 < 29 {
            self.findings.reject("sidecars", "requires Kubernetes 1.29");
        }
        self.findings
            .differs("sidecars, init_steps", "cpu and memory apply to the main container; the others are unlimited");
        pod.move_user_to_container();
        for (position, task) in main.tasks().enumerate() {
            let mut container = self.task(workload, task, pod);
            if position >= main.init_steps.len() {
                container.restart_policy = Some("Always".into());
            }
            pod.spec.init_containers.get_or_insert_default().push(container);
        }
    }

    /// Returns the container of a task, and adds its volumes and credentials to `pod`.
    fn task(&mut self, workload: &Workload<'_>, task: &ContainerTask, pod: &mut PodBuilder) -> core::Container {
        if task.name.as_str() == pod.container.name {
            self.findings.reject("task()", "the main container has the service's name; choose another name");
        }
        let mut own = PodBuilder { is_task: true, ..Default::default() };
        own.container.name = task.name.to_string();
        let unit = task.as_unit(workload.unit);
        self.build_container(&Workload { unit: &unit, ..*workload }, &mut own);
        // Templates are rendered with the variables of the main container, so its files are reused.
        let mounts = pod.container.volume_mounts.iter().flatten();
        for mount in mounts.filter(|mount| unit.files.contains_key(&mount.mount_path)) {
            own.container.volume_mounts.get_or_insert_default().push(mount.clone());
        }
        own.move_user_to_container();
        // A ResourceQuota rejects containers without requests.
        let requests = Some(["cpu", "memory"].map(|name| (name.to_owned(), Quantity("0".into()))).into());
        own.container.resources = Some(core::ResourceRequirements { requests, ..Default::default() });
        for volume in own.spec.volumes.into_iter().flatten() {
            pod.add_volume(&volume.name.clone(), volume);
        }
        for login in own.spec.image_pull_secrets.into_iter().flatten() {
            let logins = pod.spec.image_pull_secrets.get_or_insert_default();
            if !logins.contains(&login) {
                logins.push(login);
            }
        }
        pod.spec.share_process_namespace = pod.spec.share_process_namespace.or(own.spec.share_process_namespace);
        own.container
    }

    pub(super) fn container_options(&mut self, options: &ContainerOptions, pod: &mut PodBuilder) {
        let ContainerOptions { hostname, extra_hosts, shm_size, sysctls, cap_add, cap_drop, tty, stdin_open } = options;
        if hostname.as_ref().is_some_and(|name| Name::new(name).is_err()) {
            self.findings.reject("hostname", "on Kubernetes it may have only a-z, 0-9 and '-'");
        }
        pod.spec.hostname.clone_from(hostname);
        for address in extra_hosts.values().collect::<BTreeSet<_>>() {
            if address == ContainerOptions::HOST_GATEWAY {
                self.findings.reject("extra_hosts", "hostAliases cannot name the node; give an address");
            }
            let names = extra_hosts.iter().filter(|(_, own)| *own == address).map(|(name, _)| name.clone());
            let alias = core::HostAlias { ip: address.clone(), hostnames: Some(names.collect()) };
            pod.spec.host_aliases.get_or_insert_default().push(alias);
        }
        if let Some(size) = shm_size {
            let source =
                core::EmptyDirVolumeSource { medium: Some("Memory".into()), size_limit: Some(quantity::bytes(*size)) };
            pod.attach("/dev/shm", core::Volume { empty_dir: Some(source), ..Default::default() }, None, false);
        }
        self.findings.differ([(
            !sysctls.is_empty(),
            "sysctls",
            "kubelets must allow those outside Kubernetes' safe set",
        )]);
        let sysctls = sysctls.iter().map(|(name, value)| core::Sysctl { name: name.clone(), value: value.clone() });
        pod.spec.security_context.get_or_insert_default().sysctls = non_empty(sysctls.collect());
        if !cap_add.is_empty() || !cap_drop.is_empty() {
            let name = |capability: &Capability| capability.name().to_owned();
            let capabilities =
                pod.container.security_context.get_or_insert_default().capabilities.get_or_insert_default();
            capabilities.add =
                non_empty(capabilities.add.take().into_iter().flatten().chain(cap_add.iter().map(name)).collect());
            // The restricted Pod Security Standard asks for this word.
            capabilities.drop = if Capability::all().all(|capability| cap_drop.contains(&capability)) {
                Some(vec!["ALL".into()])
            } else {
                non_empty(cap_drop.difference(cap_add).map(name).collect())
            };
        }
        self.findings.differ([(!cap_add.is_empty(), "cap_add", "no user namespace confines these capabilities")]);
        pod.container.tty = tty.then_some(true);
        pod.container.stdin = stdin_open.then_some(true);
    }
}
