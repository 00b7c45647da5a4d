use icefield_api::EventKind;
use icefield_spec::Timestamp;

use super::EventDetails;
use crate::state::{Effect, State};

impl State {
    /// Logs free-text events.
    pub(in crate::state) fn note(&mut self, at: Timestamp, notes: Vec<(EventKind, String, String)>) -> Effect {
        if notes.is_empty() {
            return Effect::Nothing;
        }
        for (kind, subject, message) in notes {
            self.log(at, EventDetails::Note { kind, subject, message });
        }
        Effect::Noted
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::EventKind;

    use crate::state::sample::{Sample, spec, time};
    use crate::state::{Applied, Command};

    #[test]
    fn is_remembered_and_moves_no_basis() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let basis = sample.state.basis;
        let note = (EventKind::Replica, "web/0".to_owned(), "failed".to_owned());
        sample.done(Command::Note { at: time(3), notes: vec![note] });
        assert_eq!(sample.last_message(), "failed");
        assert_eq!(sample.state.basis, basis);
        assert!(sample.state.version > basis);
        assert!(matches!(sample.command(Command::Note { at: time(3), notes: Vec::new() }), Applied::Unchanged(_)));
    }
}
