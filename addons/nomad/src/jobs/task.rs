//! The task of a job: its driver, variables and files.

use std::collections::BTreeMap;

use icefield_platforms::workload::{
    Directories, ReplicaFacts, Segment, Variables, Workload, closure, listening_ports, render_for_all,
};
use icefield_spec::template::{Peer, TemplateData};
use icefield_spec::{FileContent, MemoryLimit, Name, Package, ReplicaIndex, Revision, Run, SecretName, Unit};
use serde_json::json;

use super::docker::{add_mount, bind};
use super::{JobWriter, api, job_id, nanos, node_port, port_label};

/// The directories of a task, as the drivers `docker` and `exec` show them.
const DIRECTORIES: Directories = Directories {
    endpoints: "/local/endpoints",
    package: "/local/package",
    volumes: "/volumes",
    files: "/local/files",
};

/// The `PATH` of a task that declares none.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Puts a program's `own` directories first in its `PATH`, as Icefield's agent does.
fn prepend_to_path(own: &str, variables: &Variables, task: &mut api::Task) {
    match task.env.get_mut("PATH") {
        Some(declared) => *declared = format!("{own}:{declared}"),
        // A template defines it, which `Env` would override.
        None if variables.values.contains_key("PATH") => {}
        None => task.env.extend([("PATH".to_owned(), format!("{own}:{SYSTEM_PATH}"))]),
    }
}

/// Returns a template with Nomad's own delimiters.
fn template(dest_path: String, embedded_tmpl: String, change_mode: &'static str) -> api::Template {
    let left_delim = "{{".into();
    let right_delim = "}}".into();
    let perms = "0644".into();
    api::Template { dest_path, embedded_tmpl, left_delim, right_delim, perms, change_mode, envvars: false }
}

/// Returns a template that renders `text` verbatim, by choosing a delimiter that does not occur in it.
fn literal(dest_path: String, text: &str, mode: u32) -> api::Template {
    let mark = Revision::of(text).short();
    let left_delim = format!("<{mark}");
    let right_delim = format!("{mark}>");
    // Nomad rejects an empty template.
    let text = if text.is_empty() { format!("{left_delim} \"\" {right_delim}") } else { text.to_owned() };
    api::Template { left_delim, right_delim, perms: format!("{mode:04o}"), ..template(dest_path, text, "restart") }
}

/// Escapes text for a driver's config, whose strings Nomad evaluates as HCL templates.
fn escape_hcl(text: &str) -> String {
    let head = text.trim_end_matches('$');
    // A final `$` would escape a reference that follows it.
    head.replace("${", "$${").replace("%{", "%%{") + &r#"${"$"}"#.repeat(text.len() - head.len())
}

/// Returns the name in a reference such as `${NOMAD_ALLOC_INDEX}`.
fn referenced(text: &str) -> Option<&str> {
    text.strip_prefix("${")?.strip_suffix('}')
}

/// Returns a value for a task's `Env`; `None` if it cannot stand there. `Env` has no escape for `${`, and is interpolated before the
/// variables `late` are defined.
fn plain_value(segments: &[Segment], late: &BTreeMap<String, String>) -> Option<String> {
    let plain = |segment: &Segment| match segment {
        Segment::Literal(text) if text.contains("${") => None,
        Segment::Native(text) if referenced(text).is_some_and(|name| late.contains_key(name)) => None,
        Segment::Literal(text) | Segment::Native(text) => Some(text.clone()),
    };
    segments.iter().map(plain).collect()
}

/// Returns the template for a value in an environment file. `hosts` has the template that prints each `…_HOST` variable.
fn template_value(segments: &[Segment], hosts: &BTreeMap<String, String>) -> String {
    // JSON strings are valid in Go templates and in environment files.
    let unquoted = |pipeline: String| format!(r#"{{{{{pipeline} | toJSON | regexReplaceAll "^\"|\"$" ""}}}}"#);
    let part = |segment: &Segment| match segment {
        Segment::Native(text) if let Some(name) = referenced(text) => {
            hosts.get(name).cloned().unwrap_or_else(|| unquoted(format!("env {}", json!(name))))
        }
        Segment::Literal(text) | Segment::Native(text) => unquoted(json!(text).to_string()),
    };
    format!("\"{}\"", segments.iter().map(part).collect::<String>())
}

impl JobWriter<'_> {
    pub(super) fn tasks(&mut self, workload: &Workload<'_>, group: &mut api::TaskGroup) {
        let unit = &self.with_node_ports(workload);
        let workload = &Workload { unit, ..*workload };
        match unit.memory_limit {
            Some(MemoryLimit::AtMost(_)) => {
                self.findings.differs("memory_limit", "needs memory oversubscription in Nomad's scheduler settings")
            }
            Some(MemoryLimit::Unlimited) => self
                .findings
                .differs("memory_limit", "tasks are LIMITED to their request; set memory, or give the limit a size"),
            None => {}
        }
        let resources = api::Resources {
            cpu: unit.cpu.millis().max(1),
            memory_mb: unit.memory.get().div_ceil(1 << 20).max(10),
            memory_max_mb: unit
                .memory_limit
                .and_then(MemoryLimit::bytes)
                .map(|limit| limit.get().div_ceil(1 << 20).max(10)),
            devices: Vec::new(),
        };
        let mut task = api::Task {
            name: workload.name.name().into(),
            user: unit.user.as_ref().map(ToString::to_string).unwrap_or_default(),
            resources,
            kill_timeout: nanos(unit.stop_grace),
            // The driver `exec` would send SIGINT.
            kill_signal: unit.stop.as_ref().map_or("SIGTERM", |stop| stop.signal.name()),
            ..Default::default()
        };
        for (name, amount) in &unit.resources {
            self.findings.differs("resources", format!("a device plugin must offer {name}"));
            task.resources.devices.push(api::RequestedDevice { name: name.clone(), count: amount.get() });
        }
        let [(given, data), (_, other_data)] =
            [0, 1].map(|index| workload.replica_context(self.spec, &DIRECTORIES, &self.facts(workload, index)));
        let variables = self.environment(workload, given, &mut task);
        self.files(workload, [&data, &other_data], &mut task);
        group.tasks.extend(self.program(unit, &variables, &mut task));
        if let Some((architecture, _)) = closure(&unit.run, &mut self.findings) {
            let l_target = "${attr.cpu.arch}".into();
            let r_target = architecture.into();
            group.constraints.push(api::Constraint { l_target, operand: "=", r_target });
            let store = api::VolumeRequest {
                name: "nix".into(),
                r#type: "host",
                source: "nix".into(),
                read_only: true,
                sticky: false,
            };
            group.volumes.insert("nix".into(), store);
        }
        for (name, volume) in &unit.volumes {
            if volume.shared.is_some() {
                self.findings.reject(
                    "volume(shared)",
                    "only Icefield's servers place the users of a volume together; use nfs()",
                );
            }
            let source = format!("{}-{name}", job_id(&self.spec.cluster, workload.name));
            self.findings.differs("volumes", format!("create the dynamic host volume {source}, one per replica"));
            let request = api::VolumeRequest {
                name: name.to_string(),
                r#type: "host",
                source,
                read_only: false,
                sticky: volume.source.is_host(),
            };
            group.volumes.insert(name.to_string(), request);
            let mounts = workload.mount_points(name, &DIRECTORIES).into_iter();
            task.volume_mounts.extend(mounts.map(|destination| api::VolumeMount {
                volume: name.to_string(),
                destination,
                read_only: false,
            }));
        }
        group.tasks.push(task);
    }

    /// Returns the unit with the node's side of the ports that it uses, which its `$NAME_PORT` variables must have.
    fn with_node_ports(&self, workload: &Workload<'_>) -> Unit {
        let mut unit = workload.unit.clone();
        for (used, ports) in &mut unit.used_ports {
            let Some(peer) = workload.peer(self.spec, used) else { continue };
            for (name, number) in ports {
                *number = node_port(&self.spec.services[peer].unit, name).unwrap_or(*number);
            }
        }
        unit
    }

    /// Returns a synthetic replica in which every Nomad-assigned value varies with `index`.
    fn facts(&self, workload: &Workload<'_>, index: u16) -> ReplicaFacts {
        let node = Name::new(&format!("node-{index}")).unwrap_or_else(|_| self.spec.cluster.clone());
        let is_inside = workload.unit.run.has_own_network();
        let address = ["10.0.0.1", "10.0.0.2"][usize::from(index)];
        let on_node = |unit: &Unit| -> BTreeMap<Name, u16> {
            unit.ports.keys().map(|name| (name.clone(), node_port(unit, name).unwrap_or(20_000 + index))).collect()
        };
        let peers = workload.unit.peers().into_iter().filter_map(|written| {
            let ports = on_node(&self.spec.services[workload.peer(self.spec, &written)?].unit);
            Some((written, vec![Peer { index: ReplicaIndex::MIN, node: node.clone(), address: address.into(), ports }]))
        });
        ReplicaFacts {
            peers: peers.collect(),
            index: ReplicaIndex::new(index.into()),
            node: node.clone(),
            address: if is_inside { "0.0.0.0" } else { address },
            ip: address,
            ports: if is_inside { listening_ports(workload.unit) } else { on_node(workload.unit) },
        }
    }

    fn environment(
        &mut self,
        workload: &Workload<'_>,
        given: BTreeMap<String, String>,
        task: &mut api::Task,
    ) -> Variables {
        let unit = workload.unit;
        let mut variables = Variables::new(given, escape_hcl);
        let mut set = |name: &str, value: String| variables.values.insert(name.to_owned(), value);
        set("ICEFIELD_INDEX", "${NOMAD_ALLOC_INDEX}".into());
        set("ICEFIELD_NODE", "${node.unique.name}".into());
        set("ICEFIELD_REVISION", unit.revision().to_string());
        if unit.run.is_sandboxed() {
            set("ICEFIELD_IP", "${attr.unique.network.ip-address}".into());
        }
        if !unit.run.has_own_network() {
            set("ICEFIELD_ADDRESS", "${attr.unique.network.ip-address}".into());
        }
        for label in unit.ports.keys().map(port_label) {
            set(&format!("PORT_{}", label.to_uppercase()), format!("${{NOMAD_PORT_{label}}}"));
        }
        // A template defines these variables when the task starts.
        let mut late = BTreeMap::new();
        for written in &unit.uses {
            let Some(name) = workload.peer(self.spec, written) else { continue };
            let ports = &self.spec.services[name].unit.ports;
            let Some(port) = ports.get_key_value("http").or(ports.iter().next()).map(|(port, _)| port) else {
                continue;
            };
            let effect = "endpoints list only the http port (or the first port) and include unhealthy replicas; …_HOST points to a single \
                 replica";
            self.findings.differs("uses", effect);
            let registered = self.registered(name, port);
            let entry = format!(
                r#"{{"index":{{{{$i}}}},"node":"nomad","address":"{{{{$s.Address}}}}","ports":{{"{port}":{{{{$s.Port}}}}}}}}"#
            );
            let list = format!(
                r#"[{{{{range $i, $s := nomadService "{registered}"}}}}{{{{if $i}}}},{{{{end}}}}{entry}{{{{end}}}}]"#
            );
            task.templates.push(template(format!("local/endpoints/{}.json", written.file_name()), list, "noop"));
            let host = format!("{}_HOST", written.as_str().replace(['-', '/'], "_").to_uppercase());
            let one = format!(
                r#"{{{{range nomadService 1 (env "NOMAD_ALLOC_ID") "{registered}"}}}}{{{{.Address}}}}{{{{end}}}}"#
            );
            late.extend((!unit.env.contains_key(&host)).then_some((host, one)));
        }
        variables.values.extend(late.keys().map(|name| (name.clone(), format!("${{{name}}}"))));
        variables.add_declared(unit);
        task.env.extend(variables.values.clone());
        let hosts = late.clone();
        for (name, segments) in variables.declared() {
            match plain_value(segments, &hosts) {
                Some(value) => task.env.insert(name.clone(), value),
                None => late.insert(name.clone(), template_value(segments, &hosts)),
            };
        }
        if unit.env_secrets {
            self.findings.reject("env_secrets", "name each secret in env");
        }
        for (name, value) in &unit.secret_env {
            let icefield_spec::SecretVariable::Plain(secret) = value else {
                self.findings.reject("format_secret()", "store the whole value in a secret");
                continue;
            };
            late.insert(name.clone(), self.secret(workload, secret, " | toJSON"));
            variables.values.insert(name.clone(), format!("${{{name}}}"));
        }
        task.env.retain(|name, _| !late.contains_key(name));
        if !late.is_empty() {
            let lines = late.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
            task.templates.push(api::Template { envvars: true, ..template("secrets/env".into(), lines, "restart") });
        }
        variables
    }

    /// Returns the template for a secret. Every job may read the Nomad variable with its own name.
    fn secret(&mut self, workload: &Workload<'_>, secret: &SecretName, filter: &str) -> String {
        let path = format!("nomad/jobs/{}", job_id(&self.spec.cluster, workload.name));
        self.findings.differs("secret()", format!("the task blocks until you run `nomad var put {path} {secret}=…`"));
        format!(r#"{{{{with nomadVar "{path}"}}}}{{{{(index . "{secret}").Value{filter}}}}}{{{{end}}}}"#)
    }

    fn files(&mut self, workload: &Workload<'_>, data: [&TemplateData; 2], task: &mut api::Task) {
        for (path, file) in &workload.unit.files {
            let own = format!("local/files/{}", path.trim_start_matches('/'));
            if path.starts_with('/') {
                add_mount(task, bind(&own, path, true));
            }
            task.templates.push(match &file.content {
                FileContent::Text { text } => literal(own, text, file.mode.bits()),
                FileContent::Template { template, .. } => {
                    literal(own, &render_for_all(path, template, data, &mut self.findings), file.mode.bits())
                }
                FileContent::Secret { secret } => template(own, self.secret(workload, secret, ""), "restart"),
            });
        }
    }

    pub(super) fn package(&mut self, package: &Package, directory: &str, task: &mut api::Task) {
        for file in Workload::files(package, self.packages, &mut self.findings) {
            let Ok(text) = std::str::from_utf8(&file.bytes) else {
                return self.findings.reject("directory()", format!("cannot embed binary file {} in a job", file.path));
            };
            task.templates.push(literal(
                format!("{directory}/{}", file.path),
                text,
                if file.is_executable { 0o755 } else { 0o644 },
            ));
        }
    }

    /// Sets the task driver and its config. Returns a prestart task if one is needed.
    fn program(&mut self, unit: &Unit, variables: &Variables, task: &mut api::Task) -> Option<api::Task> {
        let process = &unit.process;
        self.findings.differ([
            (process.group.is_some() || !process.groups.is_empty(), "group, groups", "the user's own groups apply"),
            (
                !matches!(unit.run, Run::Container(_))
                    && ["HOME", "USER", "LOGNAME"].iter().any(|name| unit.env.contains_key(*name)),
                "env",
                "the driver exec overrides HOME, USER and LOGNAME",
            ),
            (!process.limits.is_empty(), "limits", "the task driver's defaults apply"),
            (
                process.read_only_root && !matches!(unit.run, Run::Container(_)),
                "read_only_root",
                "the task can write to its chroot",
            ),
            (
                unit.stop.as_ref().is_some_and(|stop| stop.to == icefield_spec::StopTarget::All),
                "stop",
                "only the main process gets the signal",
            ),
        ]);
        task.config.extend(process.workdir.as_ref().map(|workdir| {
            let path = variables.expand(workdir);
            ("work_dir", if path.starts_with('/') { path } else { "/local".into() }.into())
        }));
        if !process.capabilities.is_empty() {
            task.config.insert("cap_add", process.capabilities.iter().map(|own| own.name().to_lowercase()).collect());
        }
        let mut words: Vec<String> = unit.run.command().iter().map(|word| variables.expand(word)).collect();
        let mut before = None;
        task.driver = "exec";
        match &unit.run {
            Run::Container(container) => {
                self.container(unit, container, variables, task);
                return None;
            }
            Run::Exec { .. } => {
                self.findings.differs("exec()", "the task sees only the directories of the client's chroot_env")
            }
            Run::Package { package, .. } => {
                self.package(package, "local/package", task);
                prepend_to_path(&format!("{0}/bin:{0}", DIRECTORIES.package), variables, task);
                task.config.entry("work_dir").or_insert(DIRECTORIES.package.into());
                let program = words.first_mut()?;
                let places = [
                    format!("local/package/{}", program.trim_start_matches("./")),
                    format!("local/package/bin/{program}"),
                ];
                if let Some(own) = places.iter().find(|path| task.templates.iter().any(|file| file.dest_path == **path))
                {
                    *program = format!("/{own}");
                }
            }
            Run::Nix { .. } => {
                let (_, path) = closure(&unit.run, &mut self.findings)?;
                self.findings
                    .differs("nix()", "clients need Nix, the driver raw_exec, and a read-only host volume nix at /nix");
                prepend_to_path(&format!("{path}/bin"), variables, task);
                if let Some(program) = words.first_mut().filter(|program| !program.starts_with('/')) {
                    *program = format!("{path}/{}{program}", if program.contains('/') { "" } else { "bin/" });
                }
                task.volume_mounts.push(api::VolumeMount {
                    volume: "nix".into(),
                    destination: "/nix".into(),
                    read_only: true,
                });
                before = Some(api::Task {
                    name: "nix-store-realise".into(),
                    driver: "raw_exec",
                    config: [("command", "nix-store".into()), ("args", json!(["--realise", path]))].into(),
                    resources: api::Resources { cpu: 100, memory_mb: 256, ..Default::default() },
                    lifecycle: Some(api::TaskLifecycle { hook: "prestart" }),
                    ..Default::default()
                });
            }
            _ => {
                self.findings.reject("nixos(), microvm()", "Nomad has no task driver for NixOS containers or microVMs")
            }
        }
        let (command, args) = words.split_first()?;
        task.config.extend([("command", json!(command)), ("args", json!(args))]);
        before
    }
}
