use std::collections::BTreeMap;

use icefield_spec::{Affinity, Bytes, Layout, Prefer, Rules, ServiceName, Spread};

use super::condition::require;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, optional, optional_positional, positional};

pub(crate) static PREFER: Function = Function {
    doc: FunctionDoc {
        name: "prefer",
        summary: "A soft rule: prefers nodes whose label has this value.",
        parameters: &[
            positional("label", "\"zone\"", "The node label key."),
            positional("value", "\"a\"", "The preferred label value."),
            optional("weight", "10", "1", "The strength, from -100 to 100; negative weights avoid nodes."),
        ],
        example: "prefer = [prefer(\"zone\", \"a\", weight = 10)]",
    },
    call: |call| {
        let label = call.field("label", |arg| arg.text());
        let value = call.field("value", |arg| arg.text());
        let weight = call.field_or("weight", 1, |arg| arg.integer(-100, 100));
        let named = call.if_valid(label.zip(value));
        Outcome::component(named.map(|(label, value)| Component::Prefer(Prefer { label, value, weight })))
    },
};

pub(crate) static SPREAD: Function = Function {
    doc: FunctionDoc {
        name: "spread",
        summary: "Spreads replicas evenly over the values of a label; \"node\" spreads them over all nodes.",
        parameters: &[
            positional("label", "\"zone\"", "The topology label; each of its values is a domain."),
            optional("max", "1", "None", "Hard: the maximum number of replicas in each domain."),
            optional(
                "max_skew",
                "1",
                "None",
                "Hard: how many more replicas a domain may get than the one with the fewest.",
            ),
            optional("min_domains", "2", "None", "Hard: the minimum number of domains with replicas."),
            optional(
                "weight",
                "50",
                "None",
                "Soft: the cost that each replica in a domain adds for the next one there, from 0 to 10000. By \
                 default 128 for a service's first spread, 64 for the second, and half as much for each further one.",
            ),
        ],
        example: "spread = [spread(\"zone\", max_skew = 1), spread(\"node\", max = 1)]",
    },
    call: |call| {
        let limit = i64::from(u32::MAX);
        let label = call.field("label", |arg| arg.text());
        let max = call.field("max", |arg| arg.integer(1, limit));
        let max_skew = call.field("max_skew", |arg| arg.integer(1, limit));
        let min_domains = call.field("min_domains", |arg| arg.integer(1, limit));
        let weight = call.field("weight", |arg| arg.integer(0, i64::from(Spread::MAX_WEIGHT)));
        let label = call.if_valid(label);
        Outcome::component(label.map(|label| Component::Spread(Spread { label, max, max_skew, min_domains, weight })))
    },
};

pub(crate) static NEAR: Function = Function {
    doc: FunctionDoc {
        name: "near",
        summary: "An affinity term: matches a service on any node with the same value of a topology label.",
        parameters: &[
            positional("service", "\"db\"", "The service to match; a service may name itself."),
            optional_positional("label", "\"zone\"", "\"node\"", "The topology label; \"node\" means the same node."),
        ],
        example: "affinity = [near(\"db\", \"zone\")]",
    },
    call: |call| {
        let service = call.field("service", |arg| arg.service_name());
        let label = call.field_or("label", Affinity::same_node(), |arg| arg.text());
        let service = call.if_valid(service);
        Outcome::component(service.map(|service| Component::Affinity(Affinity { service, label })))
    },
};

pub(super) const REQUIRE: ParameterDoc = optional(
    "require",
    "{\"disk\": \"ssd\"}",
    "{}",
    "Hard: the values that the node's labels must have. A list allows any of its values. Or exists(), absent(), \
     not_in(), at_least(), at_most(), between().",
);
pub(super) const PREFERENCES: ParameterDoc =
    optional("prefer", "[prefer(\"zone\", \"a\")]", "[]", "Soft: labels of nodes to prefer.");
pub(super) const AFFINITY: ParameterDoc = optional(
    "affinity",
    "[\"db\"]",
    "[]",
    "Hard: each of these services must have a replica on the same node; near() allows other labels.",
);
pub(super) const ANTI_AFFINITY: ParameterDoc = optional(
    "anti_affinity",
    "[near(\"batch\", \"zone\")]",
    "[]",
    "Hard: none of these services may have a replica on the same node; near() allows other labels.",
);
pub(super) const TALKS_TO: ParameterDoc = optional(
    "talks_to",
    "{\"db\": \"20MiB\"}",
    "{}",
    "Soft: the expected traffic per second with each listed service, used to co-locate them. Each cross-node MiB adds one point of \
     scheduling cost.",
);
pub(super) const TOLERATE: ParameterDoc = optional("tolerate", "[\"gpu\"]", "[]", "The node taints to tolerate.");

/// Reads the placement rules from the arguments of a service or a job.
pub(super) fn rules(call: &mut Call<'_, '_>) -> Rules {
    Rules {
        require: call.field_or("require", BTreeMap::new(), require),
        prefer: call.field_or("prefer", Vec::new(), |arg| arg.items(prefer)),
        spread: call.field_or("spread", Vec::new(), |arg| arg.items(spread)),
        affinity: call.field_or("affinity", Vec::new(), |arg| arg.items(affinity)),
        anti_affinity: call.field_or("anti_affinity", Vec::new(), |arg| arg.items(affinity)),
        talks_to: call.field_or("talks_to", BTreeMap::new(), traffic),
        tolerate: call.field_or("tolerate", Vec::new(), |arg| arg.items(|item| item.text())),
        layout: call.field_or("layout", Layout::default(), |arg| {
            arg.choice(&[("balanced", Layout::Balanced), ("packed", Layout::Packed), ("any", Layout::Any)])
        }),
        move_cost: call.field("move_cost", |arg| arg.integer(0, i64::from(Rules::MAX_MOVE_COST))),
        gang: call.field_or("gang", false, |arg| arg.flag()),
    }
}

fn prefer(arg: &Arg<'_, '_>) -> Option<Prefer> {
    arg.component("a call to prefer(\"label\", \"value\")", |component| match component {
        Component::Prefer(prefer) => Some(prefer),
        _ => None,
    })
}

fn spread(arg: &Arg<'_, '_>) -> Option<Spread> {
    arg.component("a call to spread(\"label\")", |component| match component {
        Component::Spread(spread) => Some(spread),
        _ => None,
    })
}

fn traffic(arg: &Arg<'_, '_>) -> Option<BTreeMap<ServiceName, Bytes>> {
    let entries = arg.entries(|service, bytes| bytes.key(service).as_service_name(service).zip(bytes.size()))?;
    Some(entries.into_iter().map(|(_, entry)| entry).collect())
}

fn affinity(arg: &Arg<'_, '_>) -> Option<Affinity> {
    if arg.value().unpack_str().is_some() {
        return arg.service_name().map(|service| Affinity { service, label: Affinity::same_node() });
    }
    arg.component("the name of a service, or near(\"service\", \"label\")", |component| match component {
        Component::Affinity(affinity) => Some(affinity),
        _ => None,
    })
}
