//! The image, the command and the user of a container.

use icefield_platforms::workload::{Variables, Workload, WorkloadKind, closure};
use icefield_spec::{Container, Image, Package, ProcessSettings, Run, Unit, Vmm};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::node::v1::RuntimeClass;

use super::pod::{DIRECTORIES, PodBuilder};
use super::storage::host_path;
use super::{Compiler, Object, PAUSE_IMAGE, SecretKind, non_empty};

/// The UID for workloads without their own image. Distroless images call it `nonroot`.
const NONROOT: i64 = 65_532;

/// The `PATH` entries where NixOS and the Nix installer put the Nix binaries.
const NIX_PROGRAMS: &str = "/nix/var/nix/profiles/system/sw/bin:/nix/var/nix/profiles/default/bin";

impl Compiler<'_> {
    pub(super) fn program(&mut self, workload: &Workload<'_>, variables: &Variables, pod: &mut PodBuilder) {
        let unit = workload.unit;
        let expand = |words: &[String]| words.iter().map(|word| variables.expand(word)).collect::<Vec<_>>();
        match &unit.run {
            Run::Container(container) => {
                pod.container.command = container.entrypoint.as_deref().map(expand).and_then(non_empty);
                pod.container.args = non_empty(expand(&container.command));
                self.container(workload, container, pod);
            }
            Run::Package { package, command } => self.package(package, expand(command), pod),
            Run::Nix { command, .. } => {
                pod.container.args = Some(expand(command));
                self.closure(unit, pod);
            }
            Run::Exec { .. } => self.findings.reject(
                "exec()",
                "pods cannot run executables installed on the node; add package = directory(…), or use nix() or container()",
            ),
            Run::Nixos(_) => self.findings.reject("nixos()", "a pod cannot run its own systemd"),
            Run::Microvm(_) => {
                self.findings.reject("microvm()", "a pod cannot boot a system; use container(isolation = \"vm\")");
            }
            Run::Gateway {} | Run::Mesh {} => {}
        }
        self.process(workload, variables, pod);
        if let Run::Container(container) = &unit.run {
            self.container_options(&container.options, pod);
        }
    }

    fn container(&mut self, workload: &Workload<'_>, container: &Container, pod: &mut PodBuilder) {
        // Destructure exhaustively, so that a new field fails to compile until it is handled here.
        let Container {
            image,
            host_network,
            devices,
            init,
            vm,
            credentials,
            command: _,
            entrypoint: _,
            user: _,
            publish: _,
            image_port: _,
            image_volumes: _,
            ignore_healthcheck: _,
            options: _,
            init_steps: _,
            sidecars: _,
            mounts: _,
            tmpfs: _,
            stored: _,
            closures: _,
        } = container;
        match image {
            Image::Registry(reference) => pod.container.image = Some(reference.clone()),
            Image::Nix { .. } => self.closure(workload.unit, pod),
            Image::Archive { .. } | Image::Dockerfile(_) => self.findings.reject(
                "archive(), dockerfile()",
                "nodes only pull images from registries; push the image and use its reference",
            ),
        }
        if matches!(image, Image::Registry(reference) if !reference.contains('@')) {
            self.findings.differs("image", "each node resolves the tag independently; pin a digest for consistency");
        }
        if let Some(secret) = credentials {
            self.need_secret(workload.name, secret, SecretKind::RegistryLogin);
            pod.spec.image_pull_secrets = Some(vec![core::LocalObjectReference { name: secret.to_string() }]);
        }
        if *host_network {
            pod.spec.host_network = Some(true);
            pod.spec.dns_policy = Some("ClusterFirstWithHostNet".into());
        }
        if !devices.is_empty() {
            self.findings
                .reject("devices", "pods only get devices from a device plugin; request the device in resources");
        }
        // The pause container becomes PID 1 and reaps zombies.
        pod.spec.share_process_namespace = init.then_some(true);
        if let Some(vm) = vm {
            let handler = if vm.vmm == Vmm::Qemu { "kata-qemu" } else { "kata-fc" };
            let name = format!("{}-{handler}", self.options.namespace);
            let class =
                RuntimeClass { metadata: self.meta(None, &name), handler: handler.into(), ..Default::default() };
            self.emit_shared(Object::new(&class));
            pod.spec.runtime_class_name = Some(name);
            let effect = format!("nodes need Kata Containers as runtime handler {handler}, whose settings apply");
            self.findings.differs("isolation = \"vm\"", effect);
        }
    }

    /// Runs the files of a package in the base image.
    fn package(&mut self, package: &Package, mut command: Vec<String>, pod: &mut PodBuilder) {
        let files = Workload::files(package, &self.options.packages, &mut self.findings);
        if let Some(program) = command.first_mut() {
            let places = [program.trim_start_matches("./").to_owned(), format!("bin/{program}")];
            let own = places.iter().find(|path| files.iter().any(|file| file.is_executable && file.path == **path));
            if let Some(path) = own {
                *program = format!("{}/{path}", DIRECTORIES.package);
            }
        }
        self.findings.differs("exec()", format!("the package runs in the base image {}", self.options.base_image));
        pod.container.image = Some(self.options.base_image.clone());
        pod.container.command = Some(command);
        pod.container.working_dir = Some(DIRECTORIES.package.into());
        pod.spec.share_process_namespace = Some(true);
    }

    /// Runs a closure from the node's store. An init container has the node's Nix daemon download it.
    fn closure(&mut self, unit: &Unit, pod: &mut PodBuilder) {
        let Some((architecture, path)) = closure(&unit.run, &mut self.findings) else { return };
        let mut command = pod.container.command.take().unwrap_or_default();
        command.extend(pod.container.args.take().unwrap_or_default());
        if let Some(program) = command.first_mut().filter(|program| !program.starts_with('/')) {
            *program = format!("{path}/{}{program}", if program.contains('/') { "" } else { "bin/" });
        }
        pod.container.image = Some(PAUSE_IMAGE.into());
        pod.container.command = Some(command);
        pod.spec.share_process_namespace = Some(true);
        // Only the init container can reach the daemon's socket.
        pod.mount("nix-store", "/nix/store", None, true);
        pod.add_volume("nix-store", host_path("/nix/store", "Directory"));
        pod.add_volume("nix", host_path("/nix", "Directory"));
        let variable =
            |name: &str, value: &str| core::EnvVar { name: name.into(), value: Some(value.into()), value_from: None };
        let nix = core::VolumeMount {
            name: "nix".into(),
            mount_path: "/nix".into(),
            read_only: Some(true),
            ..Default::default()
        };
        pod.spec.init_containers = Some(vec![core::Container {
            name: "nix-store-realise".into(),
            image: Some(PAUSE_IMAGE.into()),
            command: Some(vec!["nix-store".into(), "--realise".into(), path.to_string()]),
            env: Some(vec![variable("PATH", NIX_PROGRAMS), variable("NIX_REMOTE", "daemon"), variable("HOME", "/")]),
            volume_mounts: Some(vec![nix]),
            resources: Some(core::ResourceRequirements {
                requests: Some(
                    [
                        ("cpu".into(), super::quantity::cpu(unit.cpu)),
                        ("memory".into(), super::quantity::bytes(unit.memory)),
                    ]
                    .into(),
                ),
                ..Default::default()
            }),
            ..Default::default()
        }]);

        pod.spec.node_selector = Some([("kubernetes.io/arch".into(), architecture.into())].into());
        self.findings.differs("nix()", "nodes need a Nix daemon that trusts the cache with the closure (--cache)");
    }

    fn process(&mut self, workload: &Workload<'_>, variables: &Variables, pod: &mut PodBuilder) {
        let unit = workload.unit;
        let ProcessSettings { group, groups, workdir, limits, read_only_root, capabilities, .. } = &unit.process;
        let (user, group) = match &unit.run {
            Run::Container(container) => {
                let (user, group) = match container.user.as_deref().map(|both| both.split_once(':').ok_or(both)) {
                    Some(Ok((user, group))) => (Some(user), Some(group)),
                    Some(Err(user)) => (Some(user), None),
                    None => (None, None),
                };
                (user.map(|user| self.account_id(user)), group.map(|group| self.account_id(group)))
            }
            _ => {
                // The kubelet does not chown hostPath volumes, and nothing else can.
                let is_on_node = unit.is_pinned() && matches!(workload.kind, WorkloadKind::Service(own) if own.daemon);
                let effect = "a daemon with a volume runs as root, without capabilities";
                self.findings.differ([(is_on_node && unit.user.is_none(), "user", effect)]);
                let usual = if is_on_node { 0 } else { NONROOT };
                let user = unit.user.as_ref().map_or(usual, |user| self.account_id(user.as_str()));
                (Some(user), Some(group.as_ref().map_or(user, |group| self.account_id(group.as_str()))))
            }
        };
        let groups = groups.iter().map(|group| self.account_id(group.as_str())).collect();
        let has_volumes = unit.is_pinned();
        pod.spec.security_context = Some(core::PodSecurityContext {
            run_as_user: user,
            run_as_group: group,
            supplemental_groups: non_empty(groups),
            // A new volume belongs to root. With this, the program can write to it whatever its user is.
            fs_group: has_volumes.then(|| group.unwrap_or(NONROOT)),
            fs_group_change_policy: has_volumes.then(|| "OnRootMismatch".into()),
            seccomp_profile: Some(core::SeccompProfile { type_: "RuntimeDefault".into(), localhost_profile: None }),
            ..Default::default()
        });
        let is_root = unit.user.as_ref().is_some_and(icefield_spec::SystemUser::is_root);
        let is_plain = !matches!(unit.run, Run::Container(_)) && !is_root;
        let add = non_empty(capabilities.iter().map(|capability| capability.name().to_owned()).collect());
        pod.container.security_context = Some(core::SecurityContext {
            allow_privilege_escalation: (is_plain && add.is_none()).then_some(false),
            read_only_root_filesystem: read_only_root.then_some(true),
            capabilities: (is_plain || add.is_some())
                .then(|| core::Capabilities { add, drop: is_plain.then(|| vec!["ALL".into()]) }),
            ..Default::default()
        })
        .filter(|context| *context != Default::default());
        self.findings.differ([
            (!limits.is_empty(), "limits", "the container runtime's defaults apply"),
            (
                !capabilities.is_empty() && user != Some(0),
                "capabilities",
                "only effective for processes that run as root",
            ),
        ]);
        if let Some(workdir) = workdir.as_deref().map(|workdir| variables.expand(workdir)) {
            let is_own = !workdir.starts_with('/');
            let path = if is_own { "/icefield/work".to_owned() } else { workdir.replace("$$", "$") };
            if is_own {
                pod.add_empty_directory(&path, false);
            }
            pod.container.working_dir = Some(path);
        }
    }

    /// Returns a numeric UID or GID. Rejects names.
    fn account_id(&mut self, account: &str) -> i64 {
        let number = if account == "root" { Some(0) } else { account.parse::<i32>().ok().filter(|id| *id >= 0) };
        if number.is_none() {
            self.findings.reject("user", format!("Kubernetes requires numeric user and group IDs, not {account:?}"));
        }
        number.unwrap_or_default().into()
    }
}
