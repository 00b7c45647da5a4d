//! The keys by which services refer to each other: `depends_on`, `links`, `network_mode`, `volumes_from`, and built images.

use std::collections::{BTreeMap, BTreeSet};

use super::lifecycle::is_disabled;
use super::load::LoadedProject;
use super::service::Role;
use super::units::boolean;
use super::{ComposeError, keys};
use crate::notes::Notes;
use crate::notes::Severity::{Blocking, Changed};
use crate::starlark::one_line;
use crate::yaml::Yaml;

/// The state of a dependency that a service waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Started,
    Healthy,
    Completed,
}

/// The references between services, all by Compose name.
#[derive(Default)]
pub(super) struct Relations {
    /// The explicit and implied dependencies of every service. They have no cycle.
    dependencies: BTreeMap<String, BTreeMap<String, Condition>>,
    /// The service whose network each sidecar joins.
    hosts: BTreeMap<String, String>,
    /// The services that declare a health check.
    checked: BTreeSet<String>,
    /// The names that `links` give to each service.
    pub(super) aliases: BTreeMap<String, BTreeSet<String>>,
}

impl Relations {
    /// Takes these keys from the services, and copies to each the mounts and the build that it gets from others.
    pub(super) fn resolve(project: &mut LoadedProject) -> Result<Self, ComposeError> {
        let mut relations = Self::default();
        let names: BTreeSet<String> = project.services.keys().cloned().collect();
        join_containers_by_service(&mut project.services);
        for (name, keys) in &mut project.services {
            relations.read(name, keys, &names, &mut project.notes)?;
        }
        let mut pending = names;
        while !pending.is_empty() {
            let is_free = |name: &&String| !relations.dependencies[*name].keys().any(|other| pending.contains(other));
            let name = pending.iter().find(is_free).cloned().ok_or(ComposeError::Cycle("depends_on"))?;
            inherit_volumes(project, &name)?;
            inherit_build(project, &name)?;
            pending.remove(&name);
        }
        Ok(relations)
    }

    fn read(
        &mut self,
        name: &str,
        keys: &mut Yaml,
        names: &BTreeSet<String>,
        notes: &mut Notes,
    ) -> Result<(), ComposeError> {
        let mut dependencies = BTreeMap::new();
        for link in keys.take("links").items() {
            let (target, alias) = link.as_text().split_once(':').unwrap_or((link.as_text(), link.as_text()));
            self.aliases.entry(target.to_owned()).or_default().insert(alias.to_owned());
            dependencies.insert(target.to_owned(), Condition::Started);
        }
        if let Some(host) = keys.at("network_mode").as_text().strip_prefix("service:") {
            self.hosts.insert(name.to_owned(), host.to_owned());
            dependencies.insert(host.to_owned(), Condition::Started);
            keys.take("network_mode");
        }
        let donors = keys.at("volumes_from").as_list().iter().filter_map(|item| item.as_text().split(':').next());
        dependencies
            .extend(donors.filter(|donor| *donor != "container").map(|donor| (donor.to_owned(), Condition::Started)));
        let declared = keys.take("depends_on");
        if let Yaml::Text(text) = &declared {
            return Err(ComposeError::Invalid {
                key: "depends_on, which must be a list or a map",
                value: one_line(text),
            });
        }
        for (target, mut options) in declared.entries() {
            let condition = match options.take("condition").as_text() {
                "" | "service_started" => Condition::Started,
                "service_healthy" => Condition::Healthy,
                "service_completed_successfully" => Condition::Completed,
                other => return Err(ComposeError::Invalid { key: "depends_on condition", value: one_line(other) }),
            };
            if boolean(options.take("required").as_text()) != Some(false) || names.contains(&target) {
                dependencies.insert(target, condition);
            }
            keys::report(&[keys::SERVICE], "depends_on", &options, name, notes);
        }
        if let Some(unknown) = dependencies.keys().find(|target| !names.contains(*target)) {
            return Err(ComposeError::UnknownService { from: one_line(name), service: one_line(unknown) });
        }
        if *keys.at("healthcheck.test") != Yaml::Null && !is_disabled(keys.at("healthcheck")) {
            self.checked.insert(name.to_owned());
        }
        self.dependencies.insert(name.to_owned(), dependencies);
        Ok(())
    }

    /// Returns the service whose replicas run `name`: itself, unless it is a sidecar.
    pub(super) fn host<'a>(&'a self, mut name: &'a str) -> &'a str {
        while let Some(host) = self.hosts.get(name) {
            name = host;
        }
        name
    }

    pub(super) fn role(&self, name: &str, notes: &mut Notes) -> Role {
        let is_awaited = self.dependencies.values().any(|all| all.get(name) == Some(&Condition::Completed));
        let host = self.host(name);
        if host == name {
            return if is_awaited { Role::Job } else { Role::Service };
        }
        if is_awaited {
            notes.add(Blocking, name, "other services cannot wait for a sidecar to complete");
        }
        notes.add(
            Changed,
            name,
            format!("becomes a sidecar of {host}: it starts first, and shares its secrets and limits"),
        );
        Role::Sidecar(host.to_owned())
    }

    /// Returns the services and jobs that a service and its sidecars wait for.
    pub(super) fn after(&self, name: &str, notes: &mut Notes) -> BTreeSet<&str> {
        let mut after = BTreeSet::new();
        let mut pending: Vec<&String> = self.dependencies.keys().filter(|member| self.host(member) == name).collect();
        let mut seen = BTreeSet::new();
        while let Some(member) = pending.pop() {
            for (target, condition) in self.dependencies[member].iter().filter(|(target, _)| self.host(target) != name)
            {
                // `after` waits for health, which may never come, or may need this very service.
                if *condition != Condition::Started || !self.checked.contains(target) {
                    after.insert(self.host(target));
                } else if seen.insert(target) {
                    notes.add(
                        Changed,
                        name,
                        "starts together with dependencies that have a healthcheck; to wait, use service_healthy",
                    );
                    pending.push(target);
                }
            }
        }
        after
    }
}

/// Rewrites `network_mode: container:NAME` to `service:…` if the container belongs to the project.
fn join_containers_by_service(services: &mut BTreeMap<String, Yaml>) {
    let mut modes = BTreeMap::new();
    for (name, keys) in &*services {
        modes.insert(format!("container:{}", keys.at("container_name").as_text()), format!("service:{name}"));
    }
    for keys in services.values_mut() {
        if let Some(mode) = modes.get(keys.at("network_mode").as_text()) {
            keys.insert("network_mode", mode.as_str().into());
        }
    }
}

/// Replaces `volumes_from` by the mounts that it stands for. Anonymous volumes get names, so that they can be shared.
fn inherit_volumes(project: &mut LoadedProject, name: &str) -> Result<(), ComposeError> {
    let Some(mut keys) = project.services.remove(name) else { return Ok(()) };
    let mut mounts = keys.take("volumes").items();
    let mut targets: BTreeSet<String> = mounts.iter().map(|mount| mount.at("target").as_text().to_owned()).collect();
    let mut definitions = project.definitions.take("volumes").entries();
    for item in keys.take("volumes_from").items().iter().rev() {
        let (donor, access) = item.as_text().split_once(':').unwrap_or((item.as_text(), "rw"));
        let offered = project.services.get_mut(donor).and_then(|donor| donor.get_mut("volumes"));
        let offered = offered.map(Yaml::items_mut).unwrap_or_default();
        let severity = if offered.is_empty() { Blocking } else { Changed };
        project.notes.add(
            severity,
            name,
            "volumes_from shares only the volumes in the Compose file, not an image's VOLUME",
        );
        for mount in offered {
            project.budget.charge_tree(mount)?;
            let target = mount.at("target").as_text().to_owned();
            if mount.at("type").as_text() == "tmpfs" || !targets.insert(target.clone()) {
                continue;
            }
            if mount.at("source").as_text().is_empty() {
                let source = format!("{donor}{target}");
                mount.insert("source", source.as_str().into());
                definitions.push((source, Yaml::Null));
            }
            let mut mount = mount.clone();
            if access == "ro" {
                mount.insert("read_only", "true".into());
            }
            mounts.push(mount);
        }
    }
    keys.insert("volumes", Yaml::List(mounts));
    project.services.insert(name.to_owned(), keys);
    project.definitions.insert("volumes", Yaml::Map(definitions));
    Ok(())
}

/// If a service uses an image that another service builds, gives it the same build. Otherwise the image would be pulled from a registry.
fn inherit_build(project: &mut LoadedProject, name: &str) -> Result<(), ComposeError> {
    let image_of = |name: &str| match project.services[name].at("image").as_text() {
        "" => format!("{}-{name}", project.name),
        image => image.trim_end_matches(":latest").to_owned(),
    };
    let image = image_of(name);
    let mut users = project.services.iter().filter(|(other, _)| image_of(other) == image);
    if let Some(build) = users.find_map(|(_, keys)| keys.get("build")).cloned()
        && let Some(keys) = project.services.get_mut(name).filter(|keys| keys.get("build").is_none())
    {
        project.budget.charge_tree(&build)?;
        keys.insert("build", build);
    }
    Ok(())
}
