//! The config of the task driver `docker`.

use icefield_platforms::workload::Variables;
use icefield_spec::{BindMount, BindUpload, Capability, Container, ContainerMount, ContainerOptions, Image, Unit};
use serde_json::{Value, json};

use super::{JobWriter, api, port_label};

impl JobWriter<'_> {
    pub(super) fn container(
        &mut self,
        unit: &Unit,
        container: &Container,
        variables: &Variables,
        task: &mut api::Task,
    ) {
        let expand = |words: &[String]| words.iter().map(|word| variables.expand(word)).collect::<Value>();
        let Image::Registry(image) = &container.image else {
            return self
                .findings
                .reject("image", "clients only pull images from registries; push the image and use its reference");
        };
        self.findings.differ([
            (container.credentials.is_some(), "credentials", "the Docker credentials of the Nomad clients apply"),
            (container.vm.is_some(), "isolation = \"vm\"", "Docker needs Kata Containers as the runtime kata"),
        ]);
        task.driver = "docker";
        task.user = container.user.clone().unwrap_or_default();
        let devices = container.devices.iter().map(|path| json!({ "host_path": path, "container_path": path }));
        let settings = [
            Some(("image", json!(image))),
            Some(("args", expand(&container.command))),
            container.entrypoint.as_deref().map(|words| ("entrypoint", expand(words))),
            Some(match container.host_network {
                true => ("network_mode", json!("host")),
                false => ("ports", unit.ports.keys().map(port_label).collect()),
            }),
            container.init.then_some(("init", Value::Bool(true))),
            unit.process.read_only_root.then_some(("readonly_rootfs", Value::Bool(true))),
            container.vm.as_ref().map(|_| ("runtime", json!("kata"))),
            (!container.devices.is_empty()).then(|| ("devices", devices.collect())),
        ];
        task.config.extend(settings.into_iter().flatten());
        if container.tasks().next().is_some() {
            self.findings
                .reject("sidecars, init_steps", "the tasks would not share a network; use a job() or a service()");
        }
        add_options(unit, &container.options, task);
        self.mounts(container, task);
    }

    fn mounts(&mut self, container: &Container, task: &mut api::Task) {
        container.tmpfs.iter().for_each(|path| add_mount(task, json!({ "type": "tmpfs", "target": path })));
        for (number, (path, mount)) in container.mounts.iter().enumerate() {
            let directory = format!("local/directory-{number}");
            match mount {
                ContainerMount::Volume(mount) if mount.subpath.is_some() => {
                    self.findings.reject("mount(subpath)", "Nomad mounts only whole volumes");
                }
                ContainerMount::Volume(mount) if mount.read_only => {
                    let volume = mount.volume.to_string();
                    task.volume_mounts.push(api::VolumeMount { volume, destination: path.clone(), read_only: true });
                }
                ContainerMount::Volume(_) => {}
                ContainerMount::Scratch { .. } => {
                    self.findings.differs("scratch()", "each mount is a tmpfs, which counts as memory");
                    add_mount(task, json!({ "type": "tmpfs", "target": path }));
                }
                ContainerMount::Bind(BindMount {
                    upload: Some(BindUpload { package, subpath, volume: None }), ..
                }) => {
                    self.package(package, &directory, task);
                    let source = format!("{directory}/{}", subpath.as_deref().unwrap_or("."));
                    add_mount(task, bind(&source, path, true));
                }
                ContainerMount::Bind(_) => {
                    self.findings.reject("bind()", "a writable one needs Icefield's agents; use a volume")
                }
                ContainerMount::Package { package } => {
                    self.package(package, &directory, task);
                    add_mount(task, bind(&directory, path, true));
                }
                ContainerMount::Node { path: source, writable } => add_mount(task, bind(source, path, !writable)),
            }
        }
    }
}

fn add_options(unit: &Unit, options: &ContainerOptions, task: &mut api::Task) {
    let ContainerOptions { hostname, extra_hosts, shm_size, sysctls, cap_add, cap_drop, tty, stdin_open } = options;
    let name = |capability: &Capability| capability.name().to_lowercase();
    let config = &mut task.config;
    config.extend(hostname.as_ref().map(|hostname| ("hostname", json!(hostname))));
    config.extend(shm_size.map(|size| ("shm_size", json!(size.get()))));
    if !extra_hosts.is_empty() {
        config.insert("extra_hosts", extra_hosts.iter().map(|(host, address)| format!("{host}:{address}")).collect());
    }
    if !sysctls.is_empty() {
        config.insert("sysctl", json!([sysctls]));
    }
    if !cap_add.is_empty() {
        config.insert("cap_add", cap_add.iter().chain(&unit.process.capabilities).map(name).collect());
    }
    if !cap_drop.is_empty() {
        config.insert("cap_drop", cap_drop.difference(cap_add).map(name).collect());
    }
    if *tty {
        config.insert("tty", json!(true));
    }
    if *stdin_open {
        config.insert("interactive", json!(true));
    }
}

pub(super) fn bind(source: &str, target: &str, is_read_only: bool) -> Value {
    json!({ "type": "bind", "source": source, "target": target, "readonly": is_read_only })
}

pub(super) fn add_mount(task: &mut api::Task, mount: Value) {
    if let Value::Array(mounts) = task.config.entry("mount").or_insert(json!([])) {
        mounts.push(mount);
    }
}
