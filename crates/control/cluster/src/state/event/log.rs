use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use icefield_api::{EventKind, JobRun, RunCause, RunOutcome};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, ServiceName, Timestamp};

use super::{EventDetails, EventRecord};
use crate::state::{Author, State};

/// The number of events to retain.
const MAX_EVENTS: usize = 1_000;

/// The number of routine events, from successful scheduled runs, to retain separately.
const MAX_ROUTINE_EVENTS: usize = 300;

/// The number of events that one command may add. The others are only counted.
const MAX_EVENTS_PER_COMMAND: usize = 20;

/// The events of one command. Their number is limited, so that a command with a thousand changes does not push all
/// others out.
#[derive(Debug)]
pub(crate) struct EventBatch {
    at: Timestamp,
    events: Vec<EventDetails>,
    /// The number of events beyond the limit.
    more: u64,
    last_kind: EventKind,
}

impl EventBatch {
    /// Creates a batch of events that happen at `at`.
    pub(in crate::state) fn new(at: Timestamp) -> Self {
        Self { at, events: Vec::new(), more: 0, last_kind: EventKind::Placement }
    }

    /// Returns the time of the events.
    pub(in crate::state) const fn at(&self) -> Timestamp {
        self.at
    }

    /// Adds an event, or counts it if there are too many.
    pub(in crate::state) fn add(&mut self, event: EventDetails) {
        self.last_kind = event.kind();
        if self.events.len() < MAX_EVENTS_PER_COMMAND {
            self.events.push(event);
        } else {
            self.more += 1;
        }
    }
}

impl State {
    /// Appends a command's events to the event log.
    pub(in crate::state) fn log_all(&mut self, batch: EventBatch) {
        let EventBatch { at, events, more, last_kind } = batch;
        for event in events {
            self.log(at, event);
        }
        if more > 0 {
            self.log(at, EventDetails::More { kind: last_kind, count: more });
        }
    }

    /// Appends an event with timestamp `at`.
    pub(in crate::state) fn log(&mut self, at: Timestamp, details: EventDetails) {
        self.last_event += 1;
        let team = match &details {
            EventDetails::More { .. } => self.events.back().and_then(|last| last.team.clone()),
            _ => details.namespace().map(|own| self.owners.get(&own).cloned().unwrap_or(own)),
        };
        let events = Arc::make_mut(&mut self.events);
        events.push_back(EventRecord { number: self.last_event, at, error: None, details, by: None, team });
        trim(events, MAX_EVENTS);
    }

    /// Records the author of all events after number `last`.
    pub(in crate::state) fn attribute_events(&mut self, last: u64, author: &Author) {
        if self.last_event == last {
            return;
        }
        for event in Arc::make_mut(&mut self.events).iter_mut().rev().take_while(|event| event.number > last) {
            event.by = Some(author.actor.clone());
            if event.team.is_none() {
                event.team = author.namespaces.first().cloned();
            }
        }
    }

    /// Keeps the events of a run of `job` apart if the schedule started it and it succeeded. Otherwise a job that runs
    /// every minute would soon push out all others.
    pub(in crate::state) fn split_off_routine(&mut self, job: &ServiceName, run: &JobRun) {
        let succeeded = run.outcome == Some(RunOutcome::Succeeded) && run.failures == 0;
        if run.cause != RunCause::Schedule || !succeeded {
            return;
        }
        let own = format!("job {job}");
        let is_of_job =
            |subject: &str| subject == own || subject.parse::<ReplicaId>().is_ok_and(|replica| replica.service == *job);
        let is_of_run = |event: &EventRecord| event.at >= run.requested && is_of_job(&event.subject());
        let (routine, others) = std::mem::take(Arc::make_mut(&mut self.events)).into_iter().partition(is_of_run);
        self.events = Arc::new(others);
        self.routine.extend::<VecDeque<EventRecord>>(routine);
        trim(&mut self.routine, MAX_ROUTINE_EVENTS);
    }

    /// Returns the events after sequence number `after`, oldest first.
    pub fn events_after(&self, after: u64) -> Vec<&EventRecord> {
        let mut events: Vec<&EventRecord> =
            self.events.iter().chain(&self.routine).filter(|event| event.number > after).collect();
        events.sort_unstable_by_key(|event| event.number);
        events
    }
}

/// Drops the oldest events of the team that has the most until `limit` are left, so that a noisy team pushes out only its own.
fn trim(events: &mut VecDeque<EventRecord>, limit: usize) {
    while events.len() > limit {
        let mut teams: BTreeMap<&Option<Name>, (usize, Reverse<usize>)> = BTreeMap::new();
        let (front, back) = events.as_slices();
        let mut position = 0;
        // A flood comes in long runs of one team, and must not slow down the state machine with a lookup for each event.
        for run in [front, back].into_iter().flat_map(|part| part.chunk_by(|a, b| a.team == b.team)) {
            teams.entry(&run[0].team).or_insert((0, Reverse(position))).0 += run.len();
            position += run.len();
        }
        let (_, Reverse(oldest)) = teams.into_values().max().unwrap_or_default();
        events.remove(oldest);
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::{Event, NodeAction};
    use icefield_placement::{Assignment, Change, ChangeKind};
    use icefield_spec::{Job, ReplicaIndex};

    use super::*;
    use crate::state::event::{NodeEvent, VolumeEvent};
    use crate::state::sample::{Sample, name, spec, time, unit};
    use crate::state::{Author, Command, JobStep, Proposal};

    #[test]
    fn keeps_the_last_thousand_and_numbers_all() {
        let mut state = State::default();
        for at in 0..1_500 {
            state.log(time(at), EventDetails::Node { node: name("n1"), event: NodeEvent::Joined });
        }
        assert_eq!(state.events.len(), 1_000);
        assert_eq!(state.events.front().unwrap().number, 501);
        assert_eq!(state.last_event, 1_500);
    }

    #[test]
    fn a_command_with_many_events_keeps_the_first_and_counts_the_others() {
        let mut state = State::default();
        let mut events = EventBatch::new(time(5));
        for _ in 0..1_000 {
            events.add(EventDetails::Volume(VolumeEvent::Recovered));
        }
        state.log_all(events);
        assert_eq!(state.events.len(), 21);
        let last = state.events.back().unwrap();
        assert_eq!((last.kind(), last.message().as_str()), (EventKind::Placement, "… and 980 more"));
    }

    #[test]
    fn events_are_stored_as_data() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let cordon = |action| Command::Node { at: time(5), node: name("n1"), action };
        let last = |sample: &Sample| serde_json::to_string(sample.state.events.back().unwrap()).unwrap();
        sample.done(cordon(NodeAction::Cordon));
        sample.done(cordon(NodeAction::Uncordon));
        assert_eq!(last(&sample), r#"{"number":4,"at":5,"node":{"node":"n1","event":"uncordoned"}}"#);
        let text = serde_json::to_string(&sample.state).unwrap();
        assert_eq!(serde_json::from_str::<State>(&text).unwrap(), sample.state);
        let reported = Event::from(sample.state.events.back().unwrap());
        assert_eq!((reported.subject.as_str(), reported.kind), ("node n1", EventKind::Node));
        assert_eq!(reported.message, "uncordoned: schedulable again");
    }

    /// Returns a state with the jobs "tick" and "fail".
    fn jobs() -> Sample {
        let mut declared = spec(&["n1"], &[]);
        for (job, version) in [("tick", "a"), ("fail", "b")] {
            declared.jobs.insert(name(job), Job::new(unit(version)));
        }
        Sample::with(&["n1"], &declared)
    }

    /// Makes a scheduled run of `job`, whose only attempt runs on n1.
    fn run(sample: &mut Sample, job: &str, at: Timestamp, succeeded: bool) {
        let step = |step| Command::Job { at, job: name(job), step };
        let revision = sample.state.jobs[job].revision;
        sample.done(step(JobStep::Start { cause: RunCause::Schedule, revision, next: None }));
        let run = sample.state.jobs[job].runs;
        let index = sample.state.attempts;
        sample.done(step(JobStep::Attempt { run }));
        let to = Assignment { node: name("n1"), revision, ports: Default::default() };
        let replica = ReplicaId::new(name(job), ReplicaIndex::new(index));
        let kind = ChangeKind::Place { to };
        let changes = vec![Change { replica, kind, reason: "new replica".into() }];
        sample.done(Command::Place { at, seen: sample.state.version, changes });
        sample.done(step(JobStep::Ended {
            index: ReplicaIndex::new(index),
            succeeded,
            exit_code: None,
            took: None,
            message: None,
        }));
    }

    #[test]
    fn a_job_that_runs_each_second_pushes_nothing_else_out() {
        let mut sample = jobs();
        sample.done(Command::Node { at: time(5), node: name("n1"), action: NodeAction::Cordon });
        let cordoned = sample.state.last_event;
        for second in 1..=2_000 {
            run(&mut sample, "tick", time(second * 1_000), true);
        }
        run(&mut sample, "fail", time(2_000_500), false);
        let events = sample.state.events_after(0);
        assert!(events.iter().any(|event| event.number == cordoned), "{}", events.len());
        assert!(events.is_sorted_by_key(|event| event.number));
        let of = |job: &str| events.iter().filter(|event| event.subject().contains(job)).count();
        assert_eq!((of("tick"), of("fail")), (MAX_ROUTINE_EVENTS, 3));
        assert_eq!(sample.state.events_after(sample.state.last_event - 1).len(), 1);
        assert!(
            sample.state.events.iter().any(|event| event.subject() == "fail/2000"),
            "a failure stays among the others"
        );
        let text = serde_json::to_string(&sample.state).unwrap();
        assert_eq!(serde_json::from_str::<State>(&text).unwrap(), sample.state);
    }

    #[test]
    fn only_the_events_of_a_request_name_its_author() {
        let mut sample = jobs();
        run(&mut sample, "tick", time(1_000), true);
        let drain = |action| {
            let actor = "user anna".to_owned();
            let author = Author {
                at: time(1),
                actor,
                from: String::new(),
                operation: "node".into(),
                subject: String::new(),
                namespaces: Default::default(),
            };
            let command = Command::Node { at: time(1), node: name("n1"), action };
            Proposal { author: Some(author), ..Proposal::from(command) }
        };
        sample.command(drain(NodeAction::Drain));
        assert_eq!(sample.state.events.back().unwrap().by.as_deref(), Some("user anna"));
        assert_eq!(sample.state.events.iter().filter(|event| event.by.is_some()).count(), 1);
    }
}
