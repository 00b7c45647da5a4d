//! NetworkPolicies and calls between namespaces, as calls of `allow()`.

use std::collections::{BTreeMap, BTreeSet};

use icefield_compose::notes::Notes;
use icefield_compose::notes::Severity::{Blocking, Changed};
use icefield_compose::starlark::quote;
use icefield_compose::yaml::Yaml;
use icefield_spec::Mesh;

use super::gateway::ImportedGateway;
use super::network::{ImportedPort, port_number};
use super::{Imported, Manifest, Project, scalars, selects};

/// The workloads that name a Service of each workload together with its namespace. All are indices.
pub(super) type Callers = BTreeMap<usize, BTreeSet<usize>>;

/// A caller, and the name of the port that it is limited to.
type Rule<'a> = (String, Option<&'a str>);

/// True if `manifest` is a NetworkPolicy that restricts calls to pods with these labels.
pub(super) fn isolates(manifest: &Manifest, labels: &Yaml) -> bool {
    if manifest.kind != "NetworkPolicy" {
        return false;
    }
    let types = scalars(manifest.yaml.at("spec.policyTypes"));
    (types.is_empty() || types.contains(&"Ingress")) && selects(manifest.yaml.at("spec.podSelector"), labels)
}

pub(super) fn ingress_rules(policy: &Manifest) -> &[Yaml] {
    policy.yaml.at("spec.ingress").as_list()
}

/// Adds notes on the parts of a NetworkPolicy that `allow()` cannot express.
pub(super) fn report(policy: &Manifest, notes: &mut Notes) {
    let subject = policy.subject();
    let egress = policy.yaml.at("spec.egress").as_list();
    let has_egress = !egress.is_empty() || scalars(policy.yaml.at("spec.policyTypes")).contains(&"Egress");
    if has_egress && !egress.iter().any(|rule| rule.as_map().is_empty()) {
        notes.add(Changed, &subject, "egress is not restricted");
    }
    for rule in ingress_rules(policy) {
        if rule.at("from").as_list().iter().any(|peer| peer.get("ipBlock").is_some()) {
            notes.add(
                Changed,
                &subject,
                "ipBlock is ignored: allow() names services, and route(allow = …) limits clients",
            );
        }
        if rule.at("ports").as_list().iter().any(|port| port.get("port").is_none() || port.get("endPort").is_some()) {
            notes.add(Changed, &subject, "a range of ports allows only the declared ports in it");
        }
    }
}

/// True if an entry of a rule's `ports` includes a port of `target`.
fn includes(entry: &Yaml, target: &Imported<'_>, port: &ImportedPort) -> bool {
    let has_protocol = if entry.at("protocol").as_text() == "UDP" { port.has_udp } else { port.has_tcp };
    if entry.get("port").is_none() {
        return has_protocol;
    }
    let Some(first) = target.exposure.port(entry.at("port")) else { return false };
    has_protocol && (first.number..=port_number(entry.at("endPort")).unwrap_or(first.number)).contains(&port.number)
}

impl Project<'_> {
    /// Searches the pods and their ConfigMaps for the host names of Services, and reports those that will not resolve.
    pub(super) fn find_calls(&self, notes: &mut Notes) -> Callers {
        let mut of_maps = BTreeMap::new();
        let mut callers = Callers::new();
        for (index, workload) in self.workloads.iter().enumerate() {
            let pod = workload.template.at("spec");
            let mut called = self.named_in(pod, &self.reference(workload, ""), notes);
            let words: BTreeSet<&str> = scalars(pod).into_iter().collect();
            for (position, map) in self.all("ConfigMap").enumerate() {
                if map.namespace == workload.manifest.namespace && words.contains(map.name.as_str()) {
                    let named = of_maps
                        .entry(position)
                        .or_insert_with(|| self.named_in(map.yaml.at("data"), &map.subject(), notes));
                    called.extend(named.iter());
                }
            }
            for target in called {
                callers.entry(target).or_default().insert(index);
            }
        }
        callers
    }

    /// Returns the workloads behind the names like `db.shop` and `db-0.db.shop.svc.cluster.local` in a value.
    fn named_in(&self, value: &Yaml, subject: &str, notes: &mut Notes) -> BTreeSet<usize> {
        let is_separator = |character: char| !character.is_ascii_alphanumeric() && !"-._".contains(character);
        let mut found = BTreeSet::new();
        for word in scalars(value).into_iter().flat_map(|text| text.split(is_separator)) {
            let host = word.trim_end_matches('.').trim_end_matches(".cluster.local");
            let mut labels = host.trim_end_matches(".svc").rsplit('.');
            let namespace = labels.next().unwrap_or_default();
            let service = labels.next().unwrap_or_default();
            // Otherwise the name starts with a variable.
            let is_whole = service.starts_with(|first: char| first.is_ascii_lowercase());
            let behind = self.behind(namespace, service);
            if behind.is_empty() && is_whole && host.ends_with(".svc") {
                notes.add(Blocking, subject, format!("{word} will not resolve: the input has no such Service"));
            }
            found.extend(behind);
        }
        found
    }

    /// Returns the calls of `allow()` for a workload, one in each line; empty if Icefield's default is enough.
    pub(super) fn allow_rules(
        &self,
        index: usize,
        callers: &Callers,
        gateway: &ImportedGateway,
        notes: &mut Notes,
    ) -> String {
        let target = &self.workloads[index];
        let name = self.reference(target, "");
        let mut rules: BTreeSet<Rule<'_>> = BTreeSet::new();
        if target.exposure.policies.is_empty() {
            let is_neighbour = |other: &&Imported<'_>| other.manifest.namespace == target.manifest.namespace;
            let known = callers.get(&index).into_iter().flatten().map(|caller| &self.workloads[*caller]);
            if known.clone().all(|caller| is_neighbour(&caller)) {
                return String::new();
            }
            // The first rule replaces the default, which accepts the service's own namespace.
            rules.extend(
                known
                    .chain(self.workloads.iter().filter(is_neighbour))
                    .map(|caller| (self.reference(caller, ""), None)),
            );
        } else if target.is_job() {
            notes.add(Changed, &name, "NetworkPolicies do not restrict calls to jobs");
            return String::new();
        } else {
            rules = self.policy_rules(target);
            if gateway.backends.contains(&index) || target.exposure.ports.iter().any(|port| port.host_port.is_some()) {
                notes.add(Changed, &name, "NetworkPolicies do not restrict clients of the gateway and of host ports");
            }
        }
        if gateway.backends.contains(&index) {
            rules.insert((gateway.name.clone(), None));
        }
        // Replicas can always call each other, so a rule for that only serves to deny all others.
        rules.retain(|(caller, _)| *caller != name);
        if rules.is_empty() {
            rules.insert((name.clone(), None));
        }
        if rules.len() > Mesh::MAX_RULES {
            notes.add(
                Blocking,
                &name,
                format!("needs more than {} calls of allow(); the others are left out", Mesh::MAX_RULES),
            );
        }
        let line = |(caller, port): &Rule<'_>| {
            let port = port.map(|port| format!(", port = {}", quote(port))).unwrap_or_default();
            format!("allow({}, to = {}{port})\n", quote(caller), quote(&name))
        };
        rules.iter().take(Mesh::MAX_RULES).map(line).collect()
    }

    fn policy_rules<'t>(&self, target: &'t Imported<'_>) -> BTreeSet<Rule<'t>> {
        let mut rules = BTreeSet::new();
        for rule in target.exposure.policies.iter().copied().flat_map(ingress_rules) {
            let peers = rule.at("from").as_list();
            let entries = rule.at("ports").as_list();
            let listed =
                target.exposure.ports.iter().filter(|port| entries.iter().any(|entry| includes(entry, target, port)));
            let ports =
                if entries.is_empty() { vec![None] } else { listed.map(|port| Some(port.name.as_str())).collect() };
            for caller in &self.workloads {
                if peers.is_empty() || peers.iter().any(|peer| self.is_peer(peer, &target.manifest.namespace, caller)) {
                    rules.extend(ports.iter().map(|port| (self.reference(caller, ""), *port)));
                }
            }
        }
        rules
    }

    /// True if an entry of `from`, in a policy of `namespace`, selects `caller`.
    fn is_peer(&self, peer: &Yaml, namespace: &str, caller: &Imported<'_>) -> bool {
        let own = &caller.manifest.namespace;
        if peer.get("ipBlock").is_some() || !selects(peer.at("podSelector"), caller.labels()) {
            return false;
        }
        if *peer.at("namespaceSelector") == Yaml::Null {
            return own == namespace;
        }
        let declared = self.all("Namespace").filter(|manifest| manifest.name == *own);
        let mut labels: Vec<_> =
            declared.flat_map(|manifest| manifest.yaml.at("metadata.labels").as_map()).cloned().collect();
        labels.push(("kubernetes.io/metadata.name".into(), Yaml::Text(own.clone())));
        selects(peer.at("namespaceSelector"), &Yaml::Map(labels))
    }
}
