use icefield_api::Stale;
use icefield_spec::{Millis, Timestamp};

/// Returns a line that warns of a response that may be out of date, with its version.
pub(crate) fn stale(stale: &Stale, now: Timestamp) -> String {
    let heard = match stale.last_leader_contact {
        Some(heard) => {
            let seconds = (now - heard).get() / 1_000;
            format!("its last leader contact was {} ago", Millis::new(seconds * 1_000))
        }
        None => "it has had no leader contact since it started".to_owned(),
    };
    format!("This may be out of date: stale read from one server at version {}; {heard}.\n", stale.version)
}

#[cfg(test)]
mod tests {
    use icefield_api::StateVersion;

    use super::*;

    #[test]
    fn shows_the_age() {
        let heard = |last_leader_contact| {
            stale(&Stale { version: StateVersion::new(7), last_leader_contact }, Timestamp::from_millis(65_400))
        };
        let known = heard(Some(Timestamp::from_millis(1_000)));
        assert!(known.contains("version 7; its last leader contact was 64s ago"), "{known}");
        assert!(heard(None).contains("no leader contact since it started"));
    }
}
