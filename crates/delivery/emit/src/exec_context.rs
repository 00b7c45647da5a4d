//! Translates process settings, except the user, to systemd directives and Podman options. Shared by all targets.

use icefield_spec::{
    Capability, ContainerMount, ContainerOptions, Limit, LimitedResource, ProcessSettings, Run, SystemUser, Unit,
};

/// Returns the systemd directives shared by all replicas of a unit. The working directory, writable directories and capabilities are per
/// replica.
pub(crate) fn settings(unit: &Unit) -> Vec<(String, String)> {
    let process = &unit.process;
    let mut settings = Vec::new();
    let mut set = |name: &str, value: String| settings.push((name.to_owned(), value));
    if process.nice > 0 {
        set("Nice", process.nice.to_string());
    }
    if let Run::Container { .. } = unit.run {
        return settings;
    }
    if let Some(group) = &process.group {
        set("Group", group.to_string());
    }
    if !process.groups.is_empty() {
        let groups: Vec<&str> = process.groups.iter().map(|group| group.as_str()).collect();
        set("SupplementaryGroups", groups.join(" "));
    }
    if let Some(umask) = process.umask {
        set("UMask", umask.to_string());
    }
    for (resource, limit) in &process.limits {
        let limit = if *limit == Limit::Unlimited { "infinity".into() } else { limit.to_string() };
        set(&format!("Limit{}", resource.as_str().to_uppercase()), limit);
    }
    if process.read_only_root {
        set("ProtectSystem", "strict".into());
    }
    if process.private_tmp {
        set("PrivateTmp", "yes".into());
    }
    settings
}

/// Returns the declared capabilities in systemd syntax.
pub(crate) fn declared_capabilities(unit: &Unit) -> impl Iterator<Item = String> {
    unit.process.capabilities.iter().map(|capability| format!("CAP_{capability}"))
}

/// Returns all capabilities of a replica in systemd syntax, or `None` if it has root's.
pub(crate) fn capabilities(unit: &Unit, has_privileged_ports: bool) -> Option<String> {
    if unit.user.as_ref().is_none_or(SystemUser::is_root) && unit.process.capabilities.is_empty() {
        return None;
    }
    let low = has_privileged_ports.then(|| "CAP_NET_BIND_SERVICE".to_owned());
    let declared = declared_capabilities(unit).filter(|name| Some(name) != low.as_ref());
    Some(low.iter().cloned().chain(declared).collect::<Vec<_>>().join(" "))
}

/// Returns the options of `podman run` for a unit's process, except for its working directory.
pub(crate) fn podman_options(unit: &Unit) -> Vec<String> {
    let ProcessSettings { groups, umask, limits, capabilities, read_only_root, private_tmp, .. } = &unit.process;
    let mut options: Vec<String> = groups.iter().map(|group| format!("--group-add={group}")).collect();
    options.extend(umask.map(|umask| format!("--umask={umask}")));
    let limit = |(resource, limit): (&LimitedResource, &Limit)| match limit {
        Limit::AtMost(number) => format!("--ulimit={}={number}", resource.as_str()),
        Limit::Unlimited => format!("--ulimit={}=-1", resource.as_str()),
    };
    options.extend(limits.iter().map(limit));
    if *read_only_root {
        options.push("--read-only".into());
        // /tmp is the container's own in any case, and otherwise stays writable.
        options.extend((!private_tmp).then(|| "--read-only-tmpfs=false".to_owned()));
    }
    if !capabilities.is_empty() {
        let has_privileged_ports = unit.ports.values().filter_map(|port| port.number()).any(|port| port < 1024);
        let low = has_privileged_ports.then_some("NET_BIND_SERVICE");
        let declared = capabilities.iter().copied().map(Capability::name).filter(|name| Some(*name) != low);
        options.push("--cap-drop=all".into());
        options.extend(low.into_iter().chain(declared).map(|name| format!("--cap-add={name}")));
    }
    if let Run::Container(container) = &unit.run {
        options.extend(container.user.iter().map(|user| format!("--user={user}")));
        options.extend(container.init.then(|| "--init".to_owned()));
        options.extend(container.entrypoint.iter().map(|words| format!("--entrypoint={}", serde_json::json!(words))));
        options.extend(container.tmpfs.iter().map(|path| format!("--tmpfs={path}")));
        options.extend(container.devices.iter().map(|path| format!("--device={path}")));
        options.extend(container.mounts.iter().filter_map(|(inside, mount)| match mount {
            ContainerMount::Node { path, writable } => {
                Some(format!("--volume={path}:{inside}{}", if *writable { "" } else { ":ro" }))
            }
            _ => None,
        }));
        options.extend(runtime_options(&container.options));
        // It is podman that stops the container, and not systemd.
        options.extend(unit.stop.map(|stop| format!("--stop-signal={}", stop.signal.name())));
        options.push(format!("--stop-timeout={}", unit.stop_grace.get().div_ceil(1_000)));
    }
    options
}

fn runtime_options(declared: &ContainerOptions) -> Vec<String> {
    let ContainerOptions { hostname, extra_hosts, shm_size, sysctls, cap_add, cap_drop, tty, stdin_open } = declared;
    let mut options: Vec<String> = hostname.iter().map(|name| format!("--hostname={name}")).collect();
    for (name, address) in extra_hosts {
        // The container shares the node's network.
        let address = if address == ContainerOptions::HOST_GATEWAY { "127.0.0.1" } else { address };
        options.push(format!("--add-host={name}:{address}"));
    }
    options.extend(shm_size.map(|size| format!("--shm-size={}", size.get())));
    options.extend(sysctls.iter().map(|(name, value)| format!("--sysctl={name}={value}")));
    options.extend(cap_add.iter().map(|capability| format!("--cap-add={capability}")));
    options.extend(cap_drop.difference(cap_add).map(|capability| format!("--cap-drop={capability}")));
    if *tty {
        options.push("--tty".into());
    }
    if *stdin_open {
        options.push("--interactive".into());
    }
    options
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Bytes, Cpu};

    use super::*;

    fn unit(run: &str) -> Unit {
        let process = r#"{"group": "postgres", "groups": ["ssl-cert", "109"], "umask": "077", "nice": 5,
            "limits": {"nofile": 65536, "core": "unlimited"}, "capabilities": ["NET_ADMIN", "NET_BIND_SERVICE"],
            "read_only_root": true}"#;
        let mut unit = Unit::new(serde_json::from_str(run).unwrap(), Cpu::from_millis(1), Bytes::new(1));
        unit.process = serde_json::from_str(process).unwrap();
        unit.ports.insert("dns".parse().unwrap(), serde_json::from_str(r#"{"fixed": 53}"#).unwrap());
        unit
    }

    #[test]
    fn a_program_has_settings_of_systemd() {
        let unit = unit(r#"{"kind": "exec", "command": ["a"]}"#);
        let lines: Vec<String> = settings(&unit).iter().map(|(name, value)| format!("{name}={value}")).collect();
        insta::assert_snapshot!(lines.join("\n"), @"
        Nice=5
        Group=postgres
        SupplementaryGroups=109 ssl-cert
        UMask=0077
        LimitCORE=infinity
        LimitNOFILE=65536
        ProtectSystem=strict
        ");
        assert_eq!(capabilities(&unit, true).unwrap(), "CAP_NET_BIND_SERVICE CAP_NET_ADMIN");
        assert_eq!(capabilities(&unit, false).unwrap(), "CAP_NET_BIND_SERVICE CAP_NET_ADMIN");
        let plain = Unit::new(unit.run, unit.cpu, unit.memory);
        assert_eq!((capabilities(&plain, true), settings(&plain)), (None, Vec::new()));
    }

    #[test]
    fn a_container_has_options_of_podman() {
        let unit = unit(r#"{"kind": "container", "image": "a"}"#);
        assert_eq!(settings(&unit), [("Nice".to_owned(), "5".to_owned())]);
        insta::assert_snapshot!(podman_options(&unit).join("\n"), @"
        --group-add=109
        --group-add=ssl-cert
        --umask=0077
        --ulimit=core=-1
        --ulimit=nofile=65536
        --read-only
        --read-only-tmpfs=false
        --cap-drop=all
        --cap-add=NET_BIND_SERVICE
        --cap-add=NET_ADMIN
        --stop-timeout=10
        ");
    }
}
