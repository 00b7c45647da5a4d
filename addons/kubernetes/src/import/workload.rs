//! One workload as a call of `service()` or `job()`.

use std::collections::BTreeMap;

use icefield_compose::notes::Severity::{self, Blocking, Changed};
use icefield_compose::starlark::{SourceList, enclose, indented, quote, valid_name};
use icefield_compose::yaml::Yaml;
use icefield_spec::{ContainerOptions, Millis};

use super::container::{containers, main_container};
use super::fields::{self, Fields};
use super::storage::PodStorage;
use super::{Imported, Project, SharedParts, is_true, scalars};

/// The state of the conversion of one workload.
pub(super) struct WorkloadReader<'r, 'a> {
    pub(super) project: &'r Project<'a>,
    pub(super) workload: &'r Imported<'a>,
    pub(super) shared: &'r mut SharedParts,
    pub(super) pod: &'a Yaml,
    /// The main container.
    pub(super) main: &'a Yaml,
    pub(super) storage: PodStorage<'a>,
}

/// Writes seconds as a duration.
pub(super) fn time(seconds: u32) -> String {
    quote(&Millis::new(u64::from(seconds) * 1000).min(Millis::MAX).to_string())
}

/// True if a value is equivalent to omitting the field.
pub(super) fn is_empty(value: &Yaml) -> bool {
    matches!(value.as_text(), "" | "false") && value.as_list().is_empty() && value.as_map().is_empty()
}

impl<'r, 'a> WorkloadReader<'r, 'a> {
    pub(super) fn new(project: &'r Project<'a>, workload: &'r Imported<'a>, shared: &'r mut SharedParts) -> Self {
        let pod = workload.template.at("spec");
        Self { project, workload, shared, pod, main: main_container(workload.template), storage: PodStorage::default() }
    }

    pub(super) fn note(&mut self, severity: Severity, message: impl AsRef<str>) {
        self.shared.notes.add(severity, &self.project.reference(self.workload, ""), message);
    }

    /// Adds notes on the fields of `value` that are not translated.
    pub(super) fn report(&mut self, fields: &Fields, value: &Yaml) {
        fields.report(value, &self.project.reference(self.workload, ""), &mut self.shared.notes);
    }

    pub(super) fn namespace(&self) -> &'a str {
        &self.workload.manifest.namespace
    }

    /// True if the pod has a kernel of its own.
    pub(super) fn is_vm(&self) -> bool {
        ["kata", "gvisor"].iter().any(|runtime| self.pod.at("runtimeClassName").as_text().contains(runtime))
    }

    /// Reports a setting that `icefield check` rejects in a VM. Only the user can choose between the setting and the isolation.
    pub(super) fn reject_in_vm(&mut self, setting: &str) {
        if self.is_vm() {
            self.note(Blocking, format!("isolation = \"vm\" does not support {setting}; remove one of them"));
        }
    }

    pub(super) fn call(&mut self) -> String {
        let is_job = self.workload.is_job();
        let mut rest = SourceList::default();
        if self.project.has_namespaces {
            rest.set("namespace", quote(&valid_name(self.namespace())));
        }
        self.report(&fields::POD, self.pod);
        self.report(&fields::SECURITY_CONTEXT, self.pod.at("securityContext"));
        self.resources(&mut rest);
        let variables = self.environment(self.main, &mut rest);
        let mut run = self.container(self.main, &variables);
        if !is_job {
            run.set("image_healthcheck", "False");
        }
        self.ports(&mut run, &mut rest);
        self.pod_options(&mut run);
        self.tasks(&mut run);
        self.volumes(&mut run, &mut rest);
        self.process(&mut rest);
        self.placement(&mut rest);
        if is_job {
            self.job(&mut rest);
        } else {
            self.dns(&mut rest);
            self.service(&mut rest);
            self.health(&variables, &mut rest);
            self.metrics(&mut rest);
        }
        self.dependencies(&mut rest);
        self.shutdown(&mut rest);
        self.report_api_access();
        rest.0.insert(0, format!("run = {}", enclose("container(", &run.0, ")")));
        let function = if is_job { "job" } else { "service" };
        format!("{function}({},\n{})", quote(&self.workload.name), indented(&rest.0))
    }

    /// Adds the arguments of `container()` that apply to the whole pod.
    fn pod_options(&mut self, run: &mut SourceList) {
        match self.pod.at("runtimeClassName").as_text() {
            "" => {}
            _ if self.is_vm() => run.set("isolation", "\"vm\""),
            class => {
                self.note(Changed, format!("the RuntimeClass {class} is ignored: Podman's default runtime is used"))
            }
        }
        if is_true(self.pod.at("shareProcessNamespace")) {
            run.set("init", "True");
            if self.sidecars().next().is_some() {
                self.note(Blocking, "shareProcessNamespace is ignored: containers cannot see or signal each other");
            }
        }
        if matches!(self.pod.at("dnsPolicy").as_text(), "Default" | "None") {
            self.note(Changed, "dnsPolicy is ignored: the names of services resolve first");
        }
        let mut options = SourceList::default();
        let hostname = self.pod.get("hostnameOverride").unwrap_or(self.pod.at("hostname")).as_text();
        // A StatefulSet overrides it with the name of each pod.
        if !hostname.is_empty() && self.workload.manifest.kind != "StatefulSet" {
            options.set("hostname", quote(hostname));
        }
        let mut hosts = BTreeMap::new();
        for alias in self.pod.at("hostAliases").as_list() {
            for name in scalars(alias.at("hostnames")) {
                hosts.entry(name).or_insert_with(|| format!("{}: {}", quote(name), quote(alias.at("ip").as_text())));
            }
        }
        options.group("extra_hosts", "{", &hosts.into_values().collect::<Vec<_>>(), "}");
        let mut sysctls = SourceList::default();
        for sysctl in self.pod.at("securityContext.sysctls").as_list() {
            let name = sysctl.at("name").as_text().replace('/', ".");
            if ContainerOptions::is_namespaced_sysctl(&name) {
                sysctls.entry(&name, quote(sysctl.at("value").as_text()));
            } else {
                self.note(Blocking, format!("set the sysctl {name} on the nodes"));
            }
        }
        options.group("sysctls", "{", &sysctls.0, "}");
        if !options.0.is_empty() {
            self.reject_in_vm("hostname, extra_hosts and sysctls");
        }
        run.0.extend(options.0);
    }

    fn process(&mut self, rest: &mut SourceList) {
        let mut process = SourceList::default();
        super::container::add_workdir(self.main, &mut process);
        let is_read_only = |container: &Yaml| is_true(container.at("securityContext.readOnlyRootFilesystem"));
        if containers(self.workload.template).all(is_read_only) {
            process.set("read_only_root", "True");
        } else if containers(self.workload.template).any(is_read_only) {
            self.note(Changed, "readOnlyRootFilesystem is ignored, because not all of its containers have it");
        }
        rest.group("process", "process(", &process.0, ")");
    }

    pub(super) fn service_account(&self) -> &'a str {
        let names = ["serviceAccountName", "serviceAccount"].map(|field| self.pod.at(field).as_text());
        names.into_iter().find(|name| !name.is_empty()).unwrap_or("default")
    }

    fn report_api_access(&mut self) {
        let account = self.service_account();
        let bindings = self.project.all("RoleBinding").chain(self.project.all("ClusterRoleBinding"));
        let is_bound = bindings.flat_map(|binding| binding.yaml.at("subjects").as_list()).any(|subject| {
            subject.at("name").as_text() == account
                && ["", self.namespace()].contains(&subject.at("namespace").as_text())
        });
        if is_bound {
            self.note(Blocking, "has permissions for the Kubernetes API, but there is none to call");
        } else if account != "default" {
            self.note(Changed, "has no ServiceAccount: neither a token nor a cloud identity");
        }
    }
}
