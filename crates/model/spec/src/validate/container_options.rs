//! Checks of a container's runtime options, sidecars and init steps.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Check;
use crate::{Container, ContainerOptions, ContainerTask, Image, Unit};

/// The maximum number of extra hosts, and of sysctls.
const MAX_ENTRIES: usize = 256;

/// True if `name` is safe in `/etc/hosts`, and has at most `max_length` bytes.
fn is_host_name(name: &str, max_length: usize) -> bool {
    (1..=max_length).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

impl Check<'_> {
    pub(super) fn container_options(&mut self, at: &str, unit: &Unit, container: &Container) {
        let options = &container.options;
        if container.vm.is_some() && !options.is_default() {
            self.report(
                at,
                "a VM supports none of hostname, extra_hosts, shm_size, sysctls, cap_add, cap_drop, tty and stdin_open",
            );
            return;
        }
        if options.extra_hosts.len().max(options.sysctls.len()) > MAX_ENTRIES {
            self.report(at, format!("the container has more than {MAX_ENTRIES} extra hosts or sysctls"));
            return;
        }
        if let Some(name) = options.hostname.as_ref().filter(|name| !is_host_name(name, 64)) {
            self.report(at, format!("invalid host name {name:?}")).help =
                Some("use at most 64 letters, digits, '.', '_' and '-'".into());
        }
        for (name, address) in &options.extra_hosts {
            if !is_host_name(name, 253) {
                self.report(at, format!("invalid host name {name:?}"));
            } else if address != ContainerOptions::HOST_GATEWAY && address.parse::<IpAddr>().is_err() {
                self.report(at, format!("{address:?} is neither an IP address nor \"host-gateway\""));
            }
        }
        if options.shm_size.is_some_and(|size| !(4 << 10..=1 << 50).contains(&size.get())) {
            self.report(at, "shm_size must be from 4KiB to 1024TiB");
        }
        self.sysctls(at, container);
        for capability in options.cap_add.iter().filter(|capability| !ContainerOptions::may_add(**capability)) {
            self.report(at, format!("the capability {:?} weakens the container's isolation", capability.name())).help =
                Some("list it in process(capabilities = …), which the node's operator must allow".into());
        }
        let needs_user_namespace = !options.cap_add.is_empty() || !options.sysctls.is_empty();
        if needs_user_namespace && let Some(user) = unit.user.as_ref().filter(|user| !user.is_root()) {
            let message =
                format!("cap_add and sysctls need a user namespace, but the container runs as host user {user}");
            self.report(at, message).help = Some("remove the service's user".into());
        }
    }

    fn sysctls(&mut self, at: &str, container: &Container) {
        for (name, value) in &container.options.sysctls {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b" \t,.:_-".contains(&byte);
            if !ContainerOptions::is_namespaced_sysctl(name) {
                self.report(at, format!("the sysctl {name:?} is not namespaced")).help = Some(
                    "set it on the node; a container has net.*, fs.mqueue.*, kernel.msg*, kernel.sem and kernel.shm*"
                        .into(),
                );
            } else if container.host_network && name.starts_with("net.") {
                self.report(at, format!("with host networking, the sysctl {name:?} would change the node"));
            } else if !(1..=200).contains(&value.len()) || !value.bytes().all(is_plain) {
                self.report(at, format!("invalid value {value:?} of the sysctl {name}"));
            }
        }
    }

    /// Checks the sidecars and init steps of the main container of the unit at `path`.
    pub(super) fn container_tasks(&mut self, path: &str, unit: &Unit, main: &Container) {
        let at = format!("{path}.run");
        if let Some(port) = main.image_port.as_ref().filter(|port| !unit.ports.contains_key(*port)) {
            self.unknown_port(&at, port);
        }
        let count = main.tasks().count();
        if count > ContainerTask::MAX_PER_UNIT {
            self.report(at, format!("{count} sidecars and init steps; the limit is {}", ContainerTask::MAX_PER_UNIT));
            return;
        }
        if count > 0 && main.vm.is_some() {
            self.report(at, "a VM cannot have sidecars or init steps").help =
                Some("declare them as services or jobs of their own".into());
            return;
        }
        let mut names = BTreeSet::new();
        for task in main.tasks() {
            let name = task.name.as_str();
            if !names.insert(name) {
                self.report(&at, format!("two tasks are named {name:?}"));
            } else if let Some(setting) = ContainerTask::unsupported_setting(&task.container) {
                self.report(&at, format!("task {name:?} cannot set {setting}; only the main container can"));
            } else if matches!(task.container.image, Image::Nix { .. }) {
                self.report(&at, format!("task {name:?} needs an image; only the main container can run nix()"));
            } else {
                self.task(&format!("{at}.{name}"), &task.as_unit(unit));
            }
        }
    }

    /// Checks the parts of [`ContainerTask::as_unit`] that come from the task.
    fn task(&mut self, path: &str, unit: &Unit) {
        self.run(path, unit);
        let discovery = self.discovery_variables(unit);
        self.env(path, unit, &discovery);
        self.secret_env(path, unit);
        if let Some(workdir) = &unit.process.workdir {
            self.workdir(&format!("{path}.workdir"), workdir, unit);
        }
    }
}
