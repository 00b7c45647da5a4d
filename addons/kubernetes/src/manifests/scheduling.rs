//! Placement rules as affinities, spread constraints, tolerations and priorities.

use std::collections::BTreeMap;

use icefield_platforms::workload::{Workload, WorkloadKind};
use icefield_spec::{Affinity, Condition, Layout, Prefer, Rules, ServiceName, Spread};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::{Deserialize, Serialize};

use super::pod::PodBuilder;
use super::{Compiler, Object, int, keys, non_empty};

/// The placement rules that a pod's own fields cannot express. The Icefield scheduler reads them from [`keys::PLACEMENT`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementHints {
    /// The strategy for packing replicas onto nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<Layout>,
    /// The cost of moving a replica, in points.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_cost: Option<u32>,
    /// The spread constraints in order, using Kubernetes label keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<Spread>,
}

fn requirement(label: &str, operator: &str, values: Vec<String>) -> core::NodeSelectorRequirement {
    core::NodeSelectorRequirement {
        key: keys::node_label(label).into(),
        operator: operator.into(),
        values: non_empty(values),
    }
}

fn requirements(label: &str, condition: &Condition) -> Vec<core::NodeSelectorRequirement> {
    let Condition { any_of, none_of, exists, at_least, at_most } = condition;
    let all = [
        any_of.clone().map(|values| ("In", values)),
        non_empty(none_of.clone()).map(|values| ("NotIn", values)),
        exists.map(|exists| (if exists { "Exists" } else { "DoesNotExist" }, Vec::new())),
        at_least.map(|min| ("Gt", vec![min.saturating_sub(1).to_string()])),
        at_most.map(|max| ("Lt", vec![max.saturating_add(1).to_string()])),
    ];
    all.into_iter().flatten().map(|(operator, values)| requirement(label, operator, values)).collect()
}

fn term(requirements: Vec<core::NodeSelectorRequirement>) -> core::NodeSelectorTerm {
    core::NodeSelectorTerm { match_expressions: Some(requirements), match_fields: None }
}

/// Converts a preference. Kubernetes weights must be positive, so a negative one becomes a preference for all other values.
fn preference(Prefer { label, value, weight }: &Prefer) -> core::PreferredSchedulingTerm {
    let operator = if *weight > 0 { "In" } else { "NotIn" };
    core::PreferredSchedulingTerm {
        weight: weight.abs(),
        preference: term(vec![requirement(label, operator, vec![value.clone()])]),
    }
}

fn selector(labels: BTreeMap<String, String>) -> Option<LabelSelector> {
    Some(LabelSelector { match_labels: Some(labels), match_expressions: None })
}

impl Compiler<'_> {
    pub(super) fn scheduling(&mut self, workload: &Workload<'_>, pod: &mut PodBuilder) {
        let Rules { require, prefer, spread, affinity, anti_affinity, talks_to, tolerate, layout, move_cost, gang } =
            workload.rules;
        let required =
            non_empty(require.iter().flat_map(|(label, condition)| requirements(label, condition)).collect());
        let node_affinity = core::NodeAffinity {
            required_during_scheduling_ignored_during_execution: required
                .map(|required| core::NodeSelector { node_selector_terms: vec![term(required)] }),
            preferred_during_scheduling_ignored_during_execution: non_empty(
                prefer.iter().filter(|rule| rule.weight != 0).map(preference).collect(),
            ),
        };
        let near = affinity.iter().map(|rule| self.affinity_term(workload.name, rule)).collect();
        let mut far: Vec<_> = anti_affinity.iter().map(|rule| self.affinity_term(workload.name, rule)).collect();
        far.extend(spread.iter().filter(|rule| rule.max == Some(1)).map(|rule| core::PodAffinityTerm {
            label_selector: selector(keys::main_selector(workload.name)),
            topology_key: keys::node_label(&rule.label).into(),
            ..Default::default()
        }));
        let affinities = core::Affinity {
            node_affinity: Some(node_affinity).filter(|affinity| *affinity != Default::default()),
            pod_affinity: non_empty(near).map(|terms| core::PodAffinity {
                required_during_scheduling_ignored_during_execution: Some(terms),
                ..Default::default()
            }),
            pod_anti_affinity: non_empty(far).map(|terms| core::PodAntiAffinity {
                required_during_scheduling_ignored_during_execution: Some(terms),
                ..Default::default()
            }),
        };
        pod.spec.affinity = Some(affinities).filter(|affinity| *affinity != Default::default());
        pod.spec.topology_spread_constraints =
            non_empty(spread.iter().map(|rule| constraint(workload.name, rule)).collect());
        let toleration = |taint: &String| core::Toleration {
            key: Some(taint.clone()),
            operator: Some("Exists".into()),
            ..Default::default()
        };
        pod.spec.tolerations = non_empty(tolerate.iter().map(toleration).collect());
        pod.spec.priority_class_name = self.priority_class(workload.priority);

        let needs_scheduler = "only honored by the Icefield scheduler";
        self.findings.differ([
            (
                !require.is_empty() || !affinity.is_empty(),
                "require, affinity",
                "rules are only checked at scheduling time, and changing one replaces all replicas",
            ),
            (
                spread.iter().any(|rule| rule.max.is_some_and(|max| max > 1)),
                "spread(max)",
                "values above 1 are only a preference, honored by the Icefield scheduler",
            ),
            (spread.iter().any(|rule| rule.weight.is_some()), "spread(weight)", needs_scheduler),
            (
                spread.iter().any(|rule| rule.min_domains.is_some() && rule.max_skew.is_none()),
                "spread(min_domains)",
                "also implies max_skew = 1",
            ),
            (
                require.contains_key(icefield_spec::CLOCK_LABEL),
                "require clock",
                "only nodes that run `icefield kubernetes scheduler clock` have a clock accuracy label",
            ),
            (*layout != Layout::Balanced, "layout", needs_scheduler),
            (!talks_to.is_empty(), "talks_to", "this setting is ignored on Kubernetes"),
            (move_cost.is_some(), "move_cost", needs_scheduler),
            (*gang, "gang", "pods are scheduled individually"),
        ]);
        if !matches!(workload.kind, WorkloadKind::Service(service) if service.daemon) {
            let spread =
                spread.iter().map(|rule| Spread { label: keys::node_label(&rule.label).into(), ..rule.clone() });
            let layout = (*layout != Layout::Balanced).then_some(*layout);
            let hints = PlacementHints { layout, move_cost: *move_cost, spread: spread.collect() };
            pod.labels.insert(keys::PLACEMENT.into(), keys::PLACEMENT_LABEL_VALUE.into());
            if hints != PlacementHints::default() {
                pod.annotations.insert(keys::PLACEMENT.into(), serde_json::json!(hints).to_string());
            }
        }
    }

    fn affinity_term(&mut self, own: &ServiceName, Affinity { service, label }: &Affinity) -> core::PodAffinityTerm {
        if self.spec.services.get(service).is_some_and(|other| other.unit.run.is_proxy()) {
            self.findings
                .reject("affinity, anti_affinity", format!("{service} has no Icefield-managed pods on Kubernetes"));
        }
        core::PodAffinityTerm {
            label_selector: selector(keys::selector(service)),
            namespaces: (service.namespace() != own.namespace()).then(|| vec![self.namespace_of(service)]),
            topology_key: keys::node_label(label).into(),
            ..Default::default()
        }
    }

    fn priority_class(&mut self, priority: i32) -> Option<String> {
        if priority == 0 {
            return None;
        }
        let sign = if priority < 0 { "minus-" } else { "" };
        let name = format!("{}-priority-{sign}{}", self.options.namespace, priority.abs());
        let class = PriorityClass { metadata: self.meta(None, &name), value: priority, ..Default::default() };
        self.emit_shared(Object::new(&class));
        Some(name)
    }
}

fn constraint(name: &ServiceName, rule: &Spread) -> core::TopologySpreadConstraint {
    let is_hard = rule.max_skew.is_some() || rule.min_domains.is_some();
    core::TopologySpreadConstraint {
        topology_key: keys::node_label(&rule.label).into(),
        max_skew: rule.max_skew.map_or(1, int),
        min_domains: rule.min_domains.map(int),
        when_unsatisfiable: if is_hard { "DoNotSchedule" } else { "ScheduleAnyway" }.into(),
        label_selector: selector(keys::main_selector(name)),
        // Pods that are about to be replaced must not push the new ones out of balance (KEP-3243).
        match_label_keys: Some(vec![keys::REVISION.into()]),
        node_taints_policy: Some("Honor".into()),
        ..Default::default()
    }
}
