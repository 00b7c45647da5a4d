use icefield_api::{EventKind, Silence, SilenceRequest};
use icefield_spec::Timestamp;

use super::EventDetails;
use crate::state::{Effect, State};

/// The maximum number of silences. A further one replaces that which ends first.
const MAX_SILENCES: usize = 100;

impl State {
    /// Sets the end of the silence of a subject, and forgets the silences that are over.
    pub(in crate::state) fn silence(
        &mut self,
        at: Timestamp,
        SilenceRequest { subject, duration }: SilenceRequest,
    ) -> Effect {
        self.silences.retain(|silence| silence.subject != subject && silence.until > at);
        let scope = subject.as_ref().map_or_else(|| "all alerts".into(), |subject| format!("alerts about {subject}"));
        let message = if duration.get() == 0 {
            format!("{scope} are no longer silenced")
        } else {
            self.silences.sort_by_key(|silence| std::cmp::Reverse(silence.until));
            self.silences.truncate(MAX_SILENCES - 1);
            self.silences.push(Silence { subject, until: at + duration });
            format!("{scope} are silenced for {duration}")
        };
        self.log(at, EventDetails::Note { kind: EventKind::Alert, subject: "alerts".into(), message });
        Effect::Noted
    }

    /// Returns the silences that last beyond `now`.
    pub fn silences_at(&self, now: Timestamp) -> impl Iterator<Item = &Silence> {
        self.silences.iter().filter(move |silence| silence.until > now)
    }
}
