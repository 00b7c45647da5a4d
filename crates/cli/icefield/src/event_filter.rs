use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use icefield_api::{Event, EventKind};
use icefield_spec::ReplicaIndex;

use crate::args::time::TimeArgument;

/// A filter for events that meet all of these conditions.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct EventFilter {
    /// Only events about these: a service, a job, a node, a server, or a replica like web/3
    #[arg(value_name = "SUBJECT")]
    subjects: Vec<String>,
    /// Only events of this kind; may be repeated
    #[arg(long, value_name = "KIND", value_parser = kinds())]
    kind: Vec<EventKind>,
    /// Only events caused by this user or machine
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Only events since this time: relative (2h), or in local time (18:30, 2026-12-24, "2026-12-24 18:30")
    #[arg(long, value_name = "TIME")]
    since: Option<TimeArgument>,
}

impl EventFilter {
    /// Returns true for an event that meets all conditions.
    pub(crate) fn matches(&self, event: &Event) -> bool {
        let is_by = |name: &String| event.by.as_deref().is_some_and(|by| refers_to(by, name));
        (self.subjects.is_empty() || self.subjects.iter().any(|name| refers_to(&event.subject, name)))
            && (self.kind.is_empty() || self.kind.contains(&event.kind))
            && self.by.as_ref().is_none_or(is_by)
            && self.since.is_none_or(|since| event.at >= since.0)
    }
}

/// Returns true if `name` refers to the event's subject `full`. `node n1` can be named in full or as `n1`, and a replica like
/// `shop/web/3` also by its service, with or without the namespace.
pub(crate) fn refers_to(full: &str, name: &str) -> bool {
    let own = full.rsplit_once(' ').map_or(full, |(_, own)| own);
    let service = match own.rsplit_once('/') {
        Some((service, index)) if index.parse::<ReplicaIndex>().is_ok() => service,
        _ => own,
    };
    let of_namespace = |whole: &str| whole.split_once('/').is_some_and(|(_, rest)| rest == name);
    [full, own, service].contains(&name) || of_namespace(service) || name.contains('/') && of_namespace(own)
}

fn kinds() -> impl TypedValueParser<Value = EventKind> {
    let kind = |word: String| EventKind::ALL.into_iter().find(|kind| kind.as_str() == word).ok_or("unknown event kind");
    PossibleValuesParser::new(EventKind::ALL.map(EventKind::as_str)).try_map(kind)
}

#[cfg(test)]
mod tests {
    use icefield_spec::Timestamp;

    use super::*;

    fn event(subject: &str, kind: EventKind, by: Option<&str>) -> Event {
        let by = by.map(str::to_owned);
        Event {
            error: None,
            number: 1,
            at: Timestamp::from_millis(5_000),
            kind,
            subject: subject.into(),
            message: "happened".into(),
            failed: false,
            by,
        }
    }

    #[test]
    fn name_matches_any_subject_with_that_name() {
        for subject in ["service web", "web/3", "job web", "node web", "web"] {
            assert!(refers_to(subject, "web"), "{subject}");
        }
        for subject in ["service webs", "webs/3", "api/0", "node n1", "secret shop/web2"] {
            assert!(!refers_to(subject, "web"), "{subject}");
        }
        assert!(refers_to("web/3", "web/3") && !refers_to("web/30", "web/3"));
        assert!(refers_to("node n1", "node n1") && !refers_to("server n1", "node n1"));
        assert!(refers_to("user anna", "anna") && !refers_to("node anna", "user anna"));
    }

    #[test]
    fn all_filters_must_match() {
        let drained = event("node n1", EventKind::Node, Some("user anna"));
        let filter = EventFilter { by: Some("anna".into()), kind: vec![EventKind::Node], ..EventFilter::default() };
        assert!(EventFilter::default().matches(&drained) && filter.matches(&drained));
        assert!(!filter.matches(&event("node n1", EventKind::Node, None)));
        assert!(!filter.matches(&event("service web", EventKind::Rollout, Some("user anna"))));
        let of = |subjects: &[&str], since| {
            let subjects = subjects.iter().map(ToString::to_string).collect();
            EventFilter { subjects, since: Some(TimeArgument(Timestamp::from_millis(since))), ..filter.clone() }
                .matches(&drained)
        };
        assert!(of(&["web", "n1"], 5_000));
        assert!(!of(&["web"], 5_000) && !of(&["n1"], 5_001));
    }
}
