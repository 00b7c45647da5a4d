use icefield_spec::{Nanos, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::{Author, Command, Fingerprint};

/// The client request behind a command. It makes retries idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The fingerprint of the request's idempotency key.
    pub key: Fingerprint,
    /// The fingerprint of the request's content.
    pub content: Fingerprint,
    /// The logical timestamp of the request. It starts at the first leader's Unix time, and only advances while there is a leader.
    pub at: Timestamp,
}

/// A command with its request and its author, as the log stores it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// The command.
    pub command: Command,
    /// The request; `None` if the command comes from the leader itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Request>,
    /// The author; `None` if the command comes from the leader itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
    /// The error bound of the command's timestamps. The Raft group fills it in, if the leader's clock has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_error: Option<Nanos>,
}

impl From<Command> for Proposal {
    fn from(command: Command) -> Self {
        Self { command, request: None, author: None, clock_error: None }
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::EventKind;

    use super::*;
    use crate::state::sample::{Sample, name, spec, time, version};
    use crate::state::{Applied, ExpectedState, NotFound, Outdated};

    fn again(proposal: &Proposal) -> Proposal {
        serde_json::from_str(&serde_json::to_string(proposal).unwrap()).unwrap()
    }

    fn note(key: &str, text: &str) -> Proposal {
        let of = |text: &str| Fingerprint::of([text.as_bytes()]);
        let command = Command::Note { at: time(1), notes: vec![(EventKind::Note, "operator".into(), text.into())] };
        Proposal {
            command,
            request: Some(Request { key: of(key), content: of(text), at: time(1) }),
            author: None,
            clock_error: None,
        }
    }

    #[test]
    fn requests_are_idempotent_across_snapshots() {
        let mut sample = Sample::default();
        let first = sample.command(note("k", "deploying 42"));
        assert_eq!(first, Applied::Done(version(1)));
        sample.command(note("l", "deploying 43"));
        let before = sample.state.clone();
        assert_eq!(sample.command(note("k", "deploying 42")), first);
        assert_eq!(sample.state, before);
        sample.state = serde_json::from_str(&serde_json::to_string(&sample.state).unwrap()).unwrap();
        assert_eq!(sample.state, before);
        assert_eq!(sample.command(note("k", "deploying 42")), first);
        assert_eq!(sample.command(note("k", "something else")), Applied::KeyReused);
        assert_eq!(sample.state, before);
        assert_eq!(sample.state.events.len(), 2);
    }

    #[test]
    fn rejections_are_replayed_except_for_outdated_plans() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let request =
            |key: &str| Some(Request { key: Fingerprint::of([key.as_bytes()]), ..note(key, "").request.unwrap() });
        let drain = |key| {
            let command = Command::Node { at: time(1), node: name("n2"), action: icefield_api::NodeAction::Drain };
            Proposal { command, request: request(key), author: None, clock_error: None }
        };
        let refused = Applied::Rejected(NotFound::Node(name("n2")).into());
        assert_eq!(sample.command(drain("drain")), refused);
        sample.register("n2", "10.0.0.2");
        assert_eq!(sample.command(drain("drain")), refused);

        let next = spec(&["n1"], &[("web", "a", 1)]);
        let apply = |basis| {
            let expect = Some(ExpectedState { spec: Some(spec(&["n1"], &[]).revision()), basis: Some(basis) });
            Proposal {
                command: Command::Apply { at: time(1), spec: Box::new(next.clone()), expect },
                request: request("apply"),
                author: None,
                clock_error: None,
            }
        };
        assert_eq!(sample.command(apply(version(0))), Applied::Outdated(Outdated::Basis));
        let applied = sample.command(apply(sample.state.basis));
        assert!(matches!(applied, Applied::Done(_)));
        assert_eq!(sample.command(apply(version(0))), applied);
    }

    #[test]
    fn a_request_travels_with_its_command() {
        let command = Command::Apply { at: time(1), spec: Box::new(spec(&["n1"], &[("web", "a", 2)])), expect: None };
        let of = |text: &str| Fingerprint::of([text.as_bytes()]);
        let proposal = Proposal {
            command,
            request: Some(Request { key: of("k"), content: of("c"), at: time(5) }),
            author: None,
            clock_error: None,
        };
        assert_eq!(again(&proposal), proposal);
    }
}
