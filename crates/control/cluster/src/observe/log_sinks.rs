//! Events about log sinks. A sink that cannot be reached fails on all nodes, which is one event and not one for each.

use std::collections::BTreeSet;

use icefield_api::LogSinkFailure;
use icefield_spec::{Bytes, Name, ServiceName};

use super::node_observation::NodeObservation;

/// Returns the events for new delivery failures on `node`, each with its sink. `others` are the other nodes.
pub(super) fn events<'o>(
    node: &Name,
    before: &[LogSinkFailure],
    after: &[LogSinkFailure],
    others: impl Iterator<Item = &'o NodeObservation> + Clone,
) -> Vec<(ServiceName, String)> {
    let mut events = Vec::new();
    if before == after {
        return events;
    }
    let sinks: BTreeSet<&ServiceName> = before.iter().chain(after).map(|trouble| &trouble.sink).collect();
    for sink in sinks {
        let of = |all: &[LogSinkFailure]| all.iter().find(|trouble| trouble.sink == *sink).cloned();
        let none = || LogSinkFailure::none(sink.clone());
        let was = of(before).unwrap_or_else(none);
        let is = of(after).unwrap_or_else(none);
        let known = |test: fn(&LogSinkFailure) -> bool| {
            let mut others = others.clone().flat_map(|other| &other.log_sinks);
            others.any(|trouble| trouble.sink == *sink && test(trouble))
        };
        let mut add = |message: String| events.push((sink.clone(), message));
        match (&was.failure, &is.failure) {
            (None, Some(reason)) if !known(|other| other.failure.is_some()) => {
                add(format!("delivery from {node} is failing: {reason}"));
            }
            (Some(_), None) if !known(|other| other.failure.is_some()) => add("delivery recovered on all nodes".into()),
            _ => {}
        }
        if was.refused == 0 && is.refused > 0 && !known(|other| other.refused > 0) {
            let reason = is.refusal.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
            add(format!("rejected log lines from {node}{reason}"));
        }
        if was.lost == Bytes::default() && is.lost > Bytes::default() {
            add(format!("missed log lines from {node}: they expired before delivery"));
        }
    }
    events
}
