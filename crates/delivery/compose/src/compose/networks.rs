//! Host names become aliases, and the membership in networks becomes `allow()` rules.

use std::collections::BTreeMap;

use super::service::{Role, ServiceDraft, ServiceReader};
use crate::notes::Notes;
use crate::notes::Severity::{Blocking, Changed};
use crate::starlark::{SourceList, quote};

impl ServiceReader<'_, '_> {
    pub(super) fn networks(&mut self) {
        match self.text("network_mode").as_deref() {
            None => self.join_networks(),
            Some("host") => {
                self.draft.host_network = true;
                self.draft.container.set("network", quote("host"));
                self.note(Changed, "on a node with a public address, declare its ports and list them in public");
            }
            Some("none") => {
                self.note(Changed, "network_mode: none isolates it from services, but not from the internet")
            }
            // Docker's own bridge is none of the project's networks, whose names have no spaces.
            Some("bridge" | "default") => self.draft.networks = ["default bridge".to_owned()].into(),
            Some(mode) => self.note(Blocking, format!("network_mode {mode} is outside the project")),
        }
        self.names();
        let mut hosts = SourceList::default();
        for (name, addresses) in self.map("extra_hosts") {
            let addresses = addresses.items();
            if addresses.len() > 1 {
                self.note(Changed, format!("extra_hosts keeps only the first address of {name}"));
            }
            let address = addresses.first().map_or("", |address| address.as_text());
            hosts.entry(&name, quote(address.trim_matches(['[', ']'])));
        }
        self.draft.container.group("extra_hosts", "{", &hosts.0, "}");
    }

    fn join_networks(&mut self) {
        for (name, mut options) in self.map("networks") {
            let definition = self.project.definitions.at("networks").get(&name);
            if definition.is_none() && name != "default" {
                self.note(Blocking, format!("the network {name} is not defined"));
            }
            self.draft.aliases.extend(options.take("aliases").items().iter().map(|alias| alias.as_text().to_owned()));
            self.report_unread("networks", &options);
            self.draft.networks.insert(self.project.identity("networks", &name));
        }
        if self.draft.networks.is_empty() {
            self.draft.networks.insert(self.project.identity("networks", "default"));
        }
    }

    fn names(&mut self) {
        self.draft.aliases.insert(self.compose_name.to_owned());
        let default_name = format!("{}-{}-1", self.project.name, self.compose_name);
        if let Some(name) = self.text("container_name") {
            self.draft.aliases.insert(name);
        } else if self.draft.replicas > 1 {
            self.note(Changed, "replicas are named SERVICE-0, SERVICE-1, … instead of PROJECT-SERVICE-1, …");
        } else if default_name.len() < 64 {
            self.draft.aliases.insert(default_name);
        }
        if let Some(hostname) = self.text("hostname") {
            self.draft.container.set("hostname", quote(&hostname));
            let domain = self.keys.at("domainname").as_text();
            if !domain.is_empty() {
                self.draft.aliases.insert(format!("{hostname}.{domain}"));
            }
            if hostname != "localhost" {
                self.draft.aliases.insert(hostname);
            }
        }
        if self.draft.role == Role::Service && self.text("deploy.endpoint_mode").as_deref() == Some("dnsrr") {
            self.draft.arguments.set("headless", "True");
        }
    }
}

/// Writes the rules for each service that shares no network with some other one. The rest accept their whole namespace.
pub(super) fn allow_rules(drafts: &BTreeMap<String, ServiceDraft>, notes: &mut Notes) -> String {
    let mut rules = String::new();
    let mut alias_networks = BTreeMap::new();
    for target in drafts.values().filter(|draft| draft.role == Role::Service && !draft.host_network) {
        for alias in &target.aliases {
            if *alias_networks.entry(alias).or_insert(&target.networks) != &target.networks {
                notes.add(Blocking, alias, "this name means different services in different networks; rename one");
            }
        }
        // A Docker host reaches all of its networks. The rule for the service itself also closes one that has no other caller.
        let may_call = |caller: &&ServiceDraft| {
            caller.name == target.name || caller.host_network || !caller.networks.is_disjoint(&target.networks)
        };
        if drafts.values().filter(may_call).count() < drafts.len() {
            for caller in drafts.values().filter(may_call) {
                rules += &format!("allow({}, to = {})\n", quote(&caller.name), quote(&target.name));
            }
        }
    }
    if rules.is_empty() { rules } else { format!("\n# Only services that share a network can connect.\n{rules}") }
}
