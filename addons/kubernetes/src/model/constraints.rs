//! Converts a pod's scheduling constraints to placement rules.

use std::collections::BTreeMap;

use icefield_spec::{Condition, Prefer, Rules, Spread};
use k8s_openapi::api::core::v1::{NodeAffinity, NodeSelectorRequirement, PodAffinityTerm, PodSpec, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::manifests::{PlacementHints, keys};

/// The maximum number of rules per pod. They are untrusted input, and each is evaluated for every node.
const MAX_RULES: usize = 64;

/// The rules of a pod.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Constraints {
    /// The rules that depend on no other pod.
    pub(super) rules: Rules,
    pub(super) tolerations: Vec<Toleration>,
    pub(super) pod_affinity: Vec<PodTerm>,
    pub(super) pod_anti_affinity: Vec<PodTerm>,
    /// The pod selector of each `maxSkew` constraint.
    pub(super) spread_selectors: Vec<LabelSelector>,
    /// The reason the pod must be delegated to kube-scheduler, if any.
    pub(super) unsupported: Option<&'static str>,
}

/// A pod affinity term: a pod selector and a topology key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PodTerm {
    pub(super) namespaces: Vec<String>,
    pub(super) selector: Option<LabelSelector>,
    pub(super) label: String,
}

/// True if the selector matches these labels. `None` matches nothing.
pub(super) fn selects(selector: Option<&LabelSelector>, labels: &BTreeMap<String, String>) -> bool {
    selector.is_some_and(|selector| {
        selector.match_labels.iter().flatten().all(|(key, value)| labels.get(key) == Some(value))
            && selector.match_expressions.iter().flatten().all(|rule| {
                let is_listed =
                    labels.get(&rule.key).is_some_and(|value| rule.values.iter().flatten().any(|own| own == value));
                match rule.operator.as_str() {
                    "In" => is_listed,
                    "NotIn" => !is_listed,
                    operator => labels.contains_key(&rule.key) == (operator == "Exists"),
                }
            })
    })
}

pub(super) fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let fits = |field, own: &str| [own, ""].contains(&text(field).as_str());
    fits(&toleration.effect, &taint.effect)
        && fits(&toleration.key, &taint.key)
        && (text(&toleration.operator) == "Exists" || text(&toleration.value) == text(&taint.value))
}

/// Maps a node label key to the engine's, where `node` is reserved for the node name.
pub(super) fn label(key: &str) -> String {
    if key == "node" { "label/node".into() } else { key.into() }
}

fn topology(key: &str) -> String {
    if key == keys::HOSTNAME { "node".into() } else { label(key) }
}

fn narrow(condition: &mut Condition, rule: &NodeSelectorRequirement) {
    let values = rule.values.clone().unwrap_or_default();
    let number = values.first().and_then(|value| value.parse::<i64>().ok());
    match (rule.operator.as_str(), number) {
        ("In", _) => condition.any_of.get_or_insert_with(|| values.clone()).retain(|value| values.contains(value)),
        ("NotIn", _) => condition.none_of.extend(values),
        ("Exists", _) if condition.exists != Some(false) => condition.exists = Some(true),
        ("DoesNotExist", _) if condition.exists != Some(true) => condition.exists = Some(false),
        ("Gt", Some(number)) => condition.at_least = condition.at_least.max(Some(number.saturating_add(1))),
        ("Lt", Some(number)) => {
            condition.at_most = Some(condition.at_most.unwrap_or(i64::MAX).min(number.saturating_sub(1)))
        }
        _ => condition.any_of = Some(Vec::new()),
    }
}

impl Constraints {
    pub(super) fn of(spec: &PodSpec, namespace: &str, labels: &BTreeMap<String, String>, hints: Option<&str>) -> Self {
        let mut own = Self { tolerations: spec.tolerations.clone().unwrap_or_default(), ..Self::default() };
        for (key, value) in spec.node_selector.iter().flatten() {
            own.rules.require.insert(label(key), Condition::one_of([value]));
        }
        let hints: PlacementHints = hints.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        own.rules.layout = hints.layout.unwrap_or_default();
        own.rules.move_cost = hints.move_cost.map(|cost| cost.min(Rules::MAX_MOVE_COST));
        for hint in hints.spread.iter().take(MAX_RULES) {
            let spread = own.spread(&hint.label);
            spread.max = hint.max.filter(|max| *max > 0);
            spread.weight = hint.weight;
        }
        for rule in spec.topology_spread_constraints.iter().flatten().take(MAX_RULES) {
            own.unsupported_if(
                !selects(rule.label_selector.as_ref(), labels),
                "its topology spread constraint selects other pods",
            );
            let spread = own.spread(&rule.topology_key);
            if rule.when_unsatisfiable == "DoNotSchedule" {
                spread.max_skew = u32::try_from(rule.max_skew).ok();
                // With one node left to it, kube-scheduler would see a single domain, and reject the pod.
                own.unsupported_if(rule.min_domains.is_some(), "the pod uses minDomains");
                let mut selector = rule.label_selector.clone().unwrap_or_default();
                let keys = rule.match_label_keys.iter().flatten().filter_map(|key| labels.get_key_value(key));
                selector
                    .match_labels
                    .get_or_insert_default()
                    .extend(keys.map(|(key, value)| (key.clone(), value.clone())));
                own.spread_selectors.push(selector);
            }
        }
        // kube-scheduler spreads the pods of a controller unless they say otherwise, and their authors rely on that.
        if spec.topology_spread_constraints.is_none() && !labels.contains_key(keys::STACK) {
            own.spread(keys::HOSTNAME).weight.get_or_insert(16);
            own.spread(keys::node_label("zone")).weight.get_or_insert(8);
        }
        let affinity = spec.affinity.clone().unwrap_or_default();
        own.node_affinity(&affinity.node_affinity.unwrap_or_default(), spec);
        let pod_affinity =
            affinity.pod_affinity.unwrap_or_default().required_during_scheduling_ignored_during_execution;
        own.pod_affinity = pod_affinity.iter().flatten().map(|term| own.term(term, namespace)).collect();
        let pod_anti_affinity = affinity.pod_anti_affinity.unwrap_or_default();
        for term in
            pod_anti_affinity.required_during_scheduling_ignored_during_execution.iter().flatten().take(MAX_RULES)
        {
            let converted = own.term(term, namespace);
            if converted.namespaces.iter().any(|own| own == namespace) && selects(term.label_selector.as_ref(), labels)
            {
                own.spread(&term.topology_key).max = Some(1);
            }
            own.pod_anti_affinity.push(converted);
        }
        for wish in
            pod_anti_affinity.preferred_during_scheduling_ignored_during_execution.iter().flatten().take(MAX_RULES)
        {
            if selects(wish.pod_affinity_term.label_selector.as_ref(), labels) {
                own.spread(&wish.pod_affinity_term.topology_key);
            }
        }
        own.check_unsupported(spec);
        own
    }

    fn unsupported_if(&mut self, is_so: bool, reason: &'static str) {
        self.unsupported = self.unsupported.or(is_so.then_some(reason));
    }

    fn spread(&mut self, key: &str) -> &mut Spread {
        let label = topology(key);
        let all = &mut self.rules.spread;
        let position = all.iter().position(|spread| spread.label == label).unwrap_or_else(|| {
            all.push(Spread::over(label));
            all.len() - 1
        });
        &mut all[position]
    }

    fn term(&mut self, term: &PodAffinityTerm, namespace: &str) -> PodTerm {
        self.unsupported_if(term.namespace_selector.is_some(), "its affinity uses a namespaceSelector");
        let namespaces =
            term.namespaces.clone().filter(|all| !all.is_empty()).unwrap_or_else(|| vec![namespace.into()]);
        PodTerm { namespaces, selector: term.label_selector.clone(), label: topology(&term.topology_key) }
    }

    fn node_affinity(&mut self, affinity: &NodeAffinity, spec: &PodSpec) {
        let terms = affinity.required_during_scheduling_ignored_during_execution.as_ref();
        match terms.map_or(&[][..], |own| &own.node_selector_terms) {
            [] => {}
            [term] => {
                // Once the gate is removed, the fields are the Icefield scheduler's own choice.
                let is_gated = spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty());
                self.unsupported_if(is_gated && term.match_fields.is_some(), "the pod selects nodes by name");
                for rule in term.match_expressions.iter().flatten() {
                    narrow(self.rules.require.entry(label(&rule.key)).or_default(), rule);
                }
            }
            _ => self.unsupported_if(true, "its node affinity has multiple terms"),
        }
        for wish in affinity.preferred_during_scheduling_ignored_during_execution.iter().flatten() {
            let Some([rule]) = wish.preference.match_expressions.as_deref() else { continue };
            let weight = match rule.operator.as_str() {
                "In" => wish.weight,
                "NotIn" => -wish.weight,
                _ => continue,
            };
            let prefer = |value: &String| Prefer { label: label(&rule.key), value: value.clone(), weight };
            self.rules.prefer.extend(rule.values.iter().flatten().map(prefer));
        }
    }

    fn check_unsupported(&mut self, spec: &PodSpec) {
        let has_claims =
            spec.volumes.iter().flatten().any(|own| own.persistent_volume_claim.is_some() || own.ephemeral.is_some());
        self.unsupported_if(has_claims, "its volumes constrain where it can run");
        let mut ports = spec.containers.iter().flat_map(|container| container.ports.iter().flatten());
        self.unsupported_if(ports.any(|port| port.host_port.is_some()), "the pod uses host ports");
        self.unsupported_if(spec.resource_claims.is_some(), "the pod has resource claims");
        let has_other_gates = spec.scheduling_gates.iter().flatten().any(|gate| gate.name != keys::PLACEMENT);
        self.unsupported_if(has_other_gates, "the pod has other scheduling gates");
        let Rules { require, prefer, spread, .. } = &self.rules;
        if require.len() + prefer.len() + spread.len() + self.pod_affinity.len() + self.pod_anti_affinity.len()
            > MAX_RULES
        {
            *self = Self { unsupported: Some("the pod has too many scheduling rules"), ..Self::default() };
        }
    }
}
