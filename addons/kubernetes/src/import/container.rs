//! The containers of a pod: the main one, sidecars and init steps.

use icefield_compose::notes::Severity::{Blocking, Changed};
use icefield_compose::starlark::{SourceList, enclose, quote, unique_name};
use icefield_compose::yaml::Yaml;
use icefield_spec::{Capability, ContainerOptions, ContainerTask, ImageReference};

use super::environment::{KnownVariables, literal};
use super::health::PROBES;
use super::workload::{WorkloadReader, is_empty};
use super::{fields, is_true, number, scalars};

/// Returns the pod's default container, or else the first.
pub(super) fn main_container(template: &Yaml) -> &Yaml {
    let mut containers =
        template.at("spec.containers").as_list().iter().filter(|own| !own.at("image").as_text().is_empty());
    let named = template.at("metadata.annotations").get("kubectl.kubernetes.io/default-container").map(Yaml::as_text);
    containers.clone().find(|own| Some(own.at("name").as_text()) == named).or(containers.next()).unwrap_or(&Yaml::Null)
}

/// Returns the init containers of a pod, then the others.
pub(super) fn containers(template: &Yaml) -> impl Iterator<Item = &Yaml> {
    template.at("spec.initContainers").as_list().iter().chain(template.at("spec.containers").as_list())
}

/// True for an init container that keeps running.
fn is_native_sidecar(container: &Yaml) -> bool {
    container.at("restartPolicy").as_text() == "Always"
}

pub(super) fn add_workdir(container: &Yaml, arguments: &mut SourceList) {
    let directory = container.at("workingDir").as_text();
    if !directory.is_empty() {
        arguments.set("workdir", quote(&literal(directory)));
    }
}

impl<'a> WorkloadReader<'_, 'a> {
    pub(super) fn init_steps(&self) -> impl Iterator<Item = &'a Yaml> + use<'a> {
        self.pod.at("initContainers").as_list().iter().filter(|own| !is_native_sidecar(own))
    }

    pub(super) fn sidecars(&self) -> impl Iterator<Item = &'a Yaml> + use<'a> {
        let main = self.main;
        let native = self.pod.at("initContainers").as_list().iter().filter(|own| is_native_sidecar(own));
        native.chain(self.pod.at("containers").as_list().iter().filter(move |own| !std::ptr::eq(*own, main)))
    }

    /// Returns the arguments of `container()` that each container has for itself.
    pub(super) fn container(&mut self, container: &'a Yaml, variables: &KnownVariables) -> SourceList {
        self.report(&fields::CONTAINER, container);
        self.report(&fields::LIFECYCLE, container.at("lifecycle"));
        let image = container.at("image").as_text();
        if image.parse::<ImageReference>().is_err() {
            self.note(Blocking, format!("invalid image reference {image:?}"));
        }
        let mut run = SourceList(vec![quote(image)]);
        let arguments = self.arguments(container.at("args"), variables);
        if !arguments.is_empty() {
            run.0.push(enclose("[", &arguments, "]"));
        }
        run.group("entrypoint", "[", &self.arguments(container.at("command"), variables), "]");
        let logins = scalars(self.pod.at("imagePullSecrets"));
        if let Some(login) = logins.first() {
            run.set(
                "credentials",
                self.project.secret(self.shared, Some(self.namespace()), login, ".dockerconfigjson"),
            );
        }
        if logins.len() > 1 {
            self.note(Changed, "only the first of its imagePullSecrets is used; merge the others into it");
        }
        for (field, argument) in [("tty", "tty"), ("stdin", "stdin_open")] {
            if is_true(container.at(field)) {
                self.reject_in_vm(argument);
                run.set(argument, "True");
            }
        }
        let is_checked = std::ptr::eq(container, self.main) && !self.workload.is_job();
        if !is_checked && PROBES.iter().any(|probe| !is_empty(container.at(probe))) {
            self.note(Changed, "the probes of sidecars and jobs are ignored");
        }
        self.security(container.at("securityContext"), &mut run);
        self.mounts(container, &mut run);
        run.set("image_volumes", "False");
        run
    }

    fn security(&mut self, context: &Yaml, run: &mut SourceList) {
        self.report(&fields::SECURITY_CONTEXT, context);
        let id = |field| number(context.at(field)).or(number(self.pod.at("securityContext").at(field)));
        match (id("runAsUser"), id("runAsGroup")) {
            (Some(user), Some(group)) => run.set("user", format!("\"{user}:{group}\"")),
            (Some(user), None) => run.set("user", format!("\"{user}\"")),
            (None, Some(_)) => self.note(Changed, "runAsGroup is ignored without runAsUser"),
            (None, None) => {}
        }
        if self.is_vm() && !is_empty(context.at("capabilities")) {
            return self.note(Changed, "capabilities are ignored: root has all of them inside its VM");
        }
        let mut added = Vec::new();
        for name in scalars(context.at("capabilities.add")) {
            // The capabilities of a user namespace do not reach the node's network.
            let is_for_node = is_true(self.pod.at("hostNetwork")) && name.contains("NET_");
            match name.to_uppercase().parse::<Capability>() {
                Ok(capability) if ContainerOptions::may_add(capability) && !is_for_node => {
                    added.push(quote(capability.name()))
                }
                _ => self.note(
                    Blocking,
                    format!("the capability {name} needs process(capabilities = …), which agents must allow"),
                ),
            }
        }
        let dropped: Vec<_> =
            scalars(context.at("capabilities.drop")).into_iter().map(|name| quote(&name.to_uppercase())).collect();
        run.group("cap_add", "[", &added, "]");
        run.group("cap_drop", "[", &dropped, "]");
    }

    /// Adds the other containers to the main one.
    pub(super) fn tasks(&mut self, run: &mut SourceList) {
        let mut names = vec![self.workload.name.clone()];
        let steps: Vec<_> = self.init_steps().collect();
        for (argument, containers) in [("init_steps", steps), ("sidecars", self.sidecars().collect())] {
            let mut calls = Vec::new();
            for container in containers {
                let name = unique_name(container.at("name").as_text(), |name| names.iter().any(|own| own == name));
                if names.len() > ContainerTask::MAX_PER_UNIT {
                    self.note(Blocking, format!("has too many containers; {name} is left out"));
                    continue;
                }
                self.reject_in_vm(argument);
                calls.push(self.task(&name, container));
                names.push(name);
            }
            run.group(argument, "[", &calls, "]");
        }
        if !self.pod.at("initContainers").as_list().iter().map(is_native_sidecar).is_sorted() {
            self.note(Blocking, "an init container follows a sidecar, but all init steps run before sidecars start");
        }
        if self.workload.is_job() && self.pod.at("containers").as_list().len() > 1 {
            self.note(Changed, "the job completes with its main container, and the others are stopped then");
        } else if names.len() > 1 {
            self.note(Changed, "a restart of the main container repeats the init steps and restarts sidecars");
        }
    }

    fn task(&mut self, name: &str, container: &'a Yaml) -> String {
        let mut arguments = SourceList(vec![quote(name)]);
        let variables = self.environment(container, &mut arguments);
        arguments.0.insert(1, enclose("container(", &self.container(container, &variables).0, ")"));
        add_workdir(container, &mut arguments);
        if !is_empty(container.at("lifecycle.preStop")) || !is_empty(container.at("lifecycle.stopSignal")) {
            self.note(Changed, "preStop and stopSignal of sidecars are ignored: they stop after the main container");
        }
        enclose("task(", &arguments.0, ")")
    }
}
