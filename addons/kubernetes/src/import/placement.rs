//! Selectors, affinities, spread, tolerations and priorities.

use std::collections::BTreeMap;

use icefield_compose::notes::Severity::Changed;
use icefield_compose::starlark::{SourceList, enclose, quote};
use icefield_compose::yaml::Yaml;
use icefield_spec::Service;

use super::workload::WorkloadReader;
use super::{Project, fields, number, selects};
use crate::manifests::keys::NODE_LABELS;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

fn label(key: &str) -> &str {
    NODE_LABELS.iter().find(|(_, other)| *other == key).map_or(key, |(own, _)| own)
}

fn condition(rule: &Yaml) -> Option<String> {
    let values: Vec<String> = rule.at("values").as_list().iter().map(|value| quote(value.as_text())).collect();
    let number = || rule.at("values").as_list().first()?.as_text().parse::<i32>().ok().map(i64::from);
    Some(match (rule.at("operator").as_text(), &values[..]) {
        ("In", [value]) => value.clone(),
        ("In", _) => enclose("[", &values, "]"),
        ("NotIn", _) => enclose("not_in([", &values, "])"),
        ("Exists", _) => "exists()".into(),
        ("DoesNotExist", _) => "absent()".into(),
        ("Gt", _) => format!("at_least({})", number()? + 1),
        ("Lt", _) => format!("at_most({})", number()? - 1),
        _ => return None,
    })
}

impl Project<'_> {
    /// Returns the priority of a pod. Icefield has fewer, so only the order of the classes is kept if they do not all fit.
    pub(super) fn priority(&self, template: &Yaml) -> i64 {
        let name = template.at("spec.priorityClassName").as_text();
        let value = |class: &super::Manifest| class.yaml.at("value").as_text().parse::<i32>().unwrap_or(0);
        let classes = self.all("PriorityClass");
        let Some(own) = classes.clone().find(|class| class.name == name).map(value) else {
            return if name.starts_with("system-") { (*Service::PRIORITY_RANGE.end()).into() } else { 0 };
        };
        if classes.clone().all(|class| Service::PRIORITY_RANGE.contains(&value(class))) {
            return own.into();
        }
        let between = classes
            .map(value)
            .filter(|other| other.signum() == own.signum() && other.unsigned_abs() <= own.unsigned_abs());
        i64::from(own.signum()) * 10 * between.count().min(99) as i64
    }
}

impl WorkloadReader<'_, '_> {
    pub(super) fn placement(&mut self, rest: &mut SourceList) {
        let nodes = self.pod.at("affinity.nodeAffinity");
        let selector = self.pod.at("nodeSelector").as_map().iter();
        let mut require: BTreeMap<&str, String> =
            selector.map(|(key, value)| (label(key), quote(value.as_text()))).collect();
        let terms = nodes.at(REQUIRED).at("nodeSelectorTerms").as_list();
        for rule in terms.first().map_or(&[][..], |term| term.at("matchExpressions").as_list()) {
            require.extend(condition(rule).map(|condition| (label(rule.at("key").as_text()), condition)));
        }
        if terms.len() > 1 {
            self.note(Changed, "only the first of its nodeSelectorTerms is imported");
        }
        require.retain(|key, _| !key.ends_with("kubernetes.io/os"));
        if !self.pod.at("nodeName").as_text().is_empty() {
            require.insert("node", quote(self.pod.at("nodeName").as_text()));
        }
        for key in require.keys() {
            self.needs_label(key);
        }
        self.report(&fields::AFFINITY, self.pod.at("affinity"));
        terms.iter().for_each(|term| self.report(&fields::AFFINITY_TERM, term));
        rest.group(
            "require",
            "{",
            &require.iter().map(|(key, value)| format!("{}: {value}", quote(key))).collect::<Vec<_>>(),
            "}",
        );
        let mut prefer = Vec::new();
        for wish in nodes.at(PREFERRED).as_list() {
            for rule in wish.at("preference.matchExpressions").as_list() {
                if !matches!(rule.at("operator").as_text(), "In" | "NotIn") {
                    self.note(Changed, "skipped a preferred nodeAffinity that lists no values");
                    continue;
                }
                let sign = if rule.at("operator").as_text() == "NotIn" { "-" } else { "" };
                let key = quote(label(rule.at("key").as_text()));
                let weight = number(wish.at("weight")).unwrap_or(1).min(100);
                let values = rule.at("values").as_list().iter();
                prefer.extend(
                    values.map(|value| format!("prefer({key}, {}, weight = {sign}{weight})", quote(value.as_text()))),
                );
            }
        }
        rest.group("prefer", "[", &prefer, "]");
        self.pod_affinity(rest);
        let keys = self.pod.at("tolerations").as_list().iter().map(|toleration| toleration.at("key").as_text());
        if keys.clone().any(str::is_empty) {
            self.note(Changed, "no longer tolerates all taints; list them in tolerate");
        }
        // Built-in Kubernetes taints do not exist on Icefield nodes.
        let taints: Vec<String> =
            keys.filter(|key| !key.is_empty() && !key.contains("kubernetes.io/")).map(quote).collect();
        rest.group("tolerate", "[", &taints, "]");
        let priority = self.project.priority(self.workload.template);
        if priority != 0 {
            rest.set("priority", priority);
        }
    }

    fn needs_label(&mut self, key: &str) {
        self.note(Changed, format!("is placed by the label {key}; check that your nodes have it"));
    }

    fn pod_affinity(&mut self, rest: &mut SourceList) {
        let own = self.workload.template.at("metadata.labels");
        let mut spread = Vec::<(&str, String)>::new();
        for rule in self.pod.at("topologySpreadConstraints").as_list() {
            self.report(&fields::SPREAD, rule);
            let skew = if rule.at("whenUnsatisfiable").as_text() == "DoNotSchedule" {
                number(rule.at("maxSkew"))
            } else {
                None
            };
            spread.push((
                label(rule.at("topologyKey").as_text()),
                skew.map(|skew| format!(", max_skew = {skew}")).unwrap_or_default(),
            ));
        }
        for (field, argument) in [("podAffinity", "affinity"), ("podAntiAffinity", "anti_affinity")] {
            let affinity = self.pod.at("affinity").at(field);
            let mut others = Vec::new();
            for term in affinity.at(REQUIRED).as_list() {
                let key = label(term.at("topologyKey").as_text());
                self.report(&fields::AFFINITY_TERM, term);
                let selector = term.at("labelSelector");
                let all = self
                    .project
                    .workloads
                    .iter()
                    .filter(|other| other.manifest.namespace == self.namespace() && !other.is_job());
                let selected: Vec<_> =
                    all.filter(|other| *selector != Yaml::Null && selects(selector, other.labels())).collect();
                if selected.is_empty() {
                    self.note(Changed, format!("skipped a {field} that selects no imported workload"));
                }
                for other in selected {
                    match (std::ptr::eq(other, self.workload) && argument == "anti_affinity", key) {
                        (true, _) => spread.insert(0, (key, ", max = 1".into())),
                        (false, "node") => others.push(quote(&other.name)),
                        (false, _) => {
                            self.needs_label(key);
                            others.push(format!("near({}, {})", quote(&other.name), quote(key)));
                        }
                    }
                }
            }
            for term in affinity.at(PREFERRED).as_list().iter().map(|wish| wish.at("podAffinityTerm")) {
                match argument == "anti_affinity" && selects(term.at("labelSelector"), own) {
                    true => spread.push((label(term.at("topologyKey").as_text()), String::new())),
                    false => self.note(Changed, format!("skipped a preferred {field}")),
                }
            }
            rest.group(argument, "[", &others, "]");
        }
        let first =
            spread.iter().enumerate().filter(|(at, (key, _))| !spread[..*at].iter().any(|(earlier, _)| earlier == key));
        let calls: Vec<String> = first.map(|(_, (key, more))| format!("spread({}{more})", quote(key))).collect();
        if !self.workload.is_job() && self.workload.manifest.kind != "DaemonSet" {
            spread.iter().filter(|(key, _)| *key != "node").for_each(|(key, _)| self.needs_label(key));
            rest.group("spread", "[", &calls, "]");
        }
    }
}
