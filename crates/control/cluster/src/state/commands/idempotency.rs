use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use icefield_spec::{Millis, Timestamp};
use serde::{Deserialize, Serialize, Serializer};

use crate::state::{Applied, Fingerprint, Request};

/// The idempotency cache: the outcomes of recent requests. A retry gets the original outcome and has no effect.
///
/// The newest [`Self::MAX_REQUESTS`] outcomes are kept, for [`Self::RETENTION`]. They are grouped into slices of time,
/// which are forgotten as a whole: so a copy of the state shares all slices, and only the newest is ever copied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Requests(VecDeque<Arc<Slice>>);

/// The outcomes of successive requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Slice {
    /// The timestamp of the first request.
    first: Timestamp,
    /// The timestamp of the last request.
    last: Timestamp,
    /// The outcomes by idempotency key. It is a hash map, because each new request is looked up in every slice.
    #[serde(serialize_with = "sorted")]
    outcomes: HashMap<Fingerprint, RequestOutcome>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RequestOutcome {
    content: Fingerprint,
    applied: Applied,
}

impl Requests {
    /// The maximum number of cached outcomes.
    pub const MAX_REQUESTS: usize = 65_536;
    /// The TTL of a cached outcome.
    pub const RETENTION: Millis = Millis::new(10 * 60 * 1_000);
    /// The maximum number of requests per slice.
    const MAX_SLICE_LEN: usize = 4_096;
    /// The maximum time span of a slice.
    const MAX_SLICE_SPAN: Millis = Millis::new(60_000);

    /// Returns the outcome of the first request with the same idempotency key; `None` if there was none.
    pub fn outcome(&self, request: &Request) -> Option<Applied> {
        let outcome = self.0.iter().rev().find_map(|slice| slice.outcomes.get(&request.key))?;
        Some(if outcome.content == request.content { outcome.applied.clone() } else { Applied::KeyReused })
    }

    /// Returns the timestamp of the newest request.
    pub fn newest(&self) -> Option<Timestamp> {
        self.0.back().map(|slice| slice.last)
    }

    /// Returns true if no outcome is kept.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of cached outcomes.
    pub fn len(&self) -> usize {
        self.0.iter().map(|slice| slice.outcomes.len()).sum()
    }

    /// Caches the outcome of a request, and evicts expired or excess entries.
    pub(in crate::state) fn remember(&mut self, request: Request, applied: Applied) {
        let Request { key, content, at } = request;
        let full = |slice: &Arc<Slice>| {
            slice.outcomes.len() >= Self::MAX_SLICE_LEN || at - slice.first >= Self::MAX_SLICE_SPAN
        };
        if self.0.back().is_none_or(full) {
            self.0.push_back(Arc::new(Slice { first: at, last: at, outcomes: HashMap::new() }));
        }
        if let Some(newest) = self.0.back_mut() {
            let newest = Arc::make_mut(newest);
            newest.last = newest.last.max(at);
            newest.outcomes.insert(key, RequestOutcome { content, applied });
        }
        self.forget(at);
    }

    fn forget(&mut self, now: Timestamp) {
        let mut count = self.len();
        while let Some(oldest) = self.0.front() {
            if count <= Self::MAX_REQUESTS && now - oldest.last < Self::RETENTION {
                return;
            }
            count -= oldest.outcomes.len();
            self.0.pop_front();
        }
    }
}

/// Serialises outcomes in the order of their keys, so that equal states have equal snapshots.
#[expect(clippy::disallowed_methods, reason = "the outcomes are sorted before they are serialized")]
fn sorted<S: Serializer>(outcomes: &HashMap<Fingerprint, RequestOutcome>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(outcomes.iter().collect::<BTreeMap<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{time, version};
    use crate::state::{NotFound, Rejection};

    fn of(number: u64) -> Fingerprint {
        Fingerprint::of([&number.to_le_bytes()[..]])
    }

    fn request(number: u64, at: Timestamp) -> Request {
        Request { key: of(number), content: of(0), at }
    }

    fn done(number: u64) -> Applied {
        Applied::Done(version(number))
    }

    #[test]
    fn replays_the_outcome_only_for_the_same_request() {
        let mut requests = Requests::default();
        assert_eq!(requests.outcome(&request(1, time(5))), None);
        requests.remember(request(1, time(5)), done(7));
        assert_eq!(requests.outcome(&request(1, time(99))), Some(done(7)));
        assert_eq!(requests.outcome(&request(2, time(99))), None);
        let other = Request { content: of(3), ..request(1, time(99)) };
        assert_eq!(requests.outcome(&other), Some(Applied::KeyReused));
    }

    #[test]
    fn forgets_by_time() {
        let kept = Requests::RETENTION.get();
        let mut requests = Requests::default();
        requests.remember(request(1, time(1_000)), done(1));
        requests.remember(request(2, time(1_000 + kept - 1)), done(2));
        assert_eq!(requests.len(), 2);
        requests.remember(request(3, time(1_000 + kept)), done(3));
        assert_eq!(requests.outcome(&request(1, time(0))), None);
        assert_eq!(requests.outcome(&request(2, time(0))), Some(done(2)));
    }

    #[test]
    fn forgets_by_count() {
        let mut requests = Requests::default();
        for number in 0..100_000 {
            requests.remember(request(number, time(5)), done(number));
            assert!(requests.len() <= Requests::MAX_REQUESTS);
        }
        assert!(requests.len() > Requests::MAX_REQUESTS - Requests::MAX_SLICE_LEN);
        assert_eq!(requests.outcome(&request(0, time(5))), None);
        assert_eq!(requests.outcome(&request(99_999, time(5))), Some(done(99_999)));
        let oldest = 100_000 - requests.len() as u64;
        assert_eq!(requests.outcome(&request(oldest, time(5))), Some(done(oldest)));
    }

    #[test]
    fn a_clock_that_rolls_back_does_no_harm() {
        let mut requests = Requests::default();
        requests.remember(request(1, time(10_000)), done(1));
        requests.remember(request(2, time(0)), done(2));
        assert_eq!(requests.len(), 2);
    }

    #[test]
    fn round_trips_through_json() {
        let mut requests = Requests::default();
        requests
            .remember(request(1, time(5)), Applied::Rejected(Rejection::Spec(crate::state::SpecRejection::NoFleet)));
        requests.remember(request(3, time(5)), Applied::Rejected(NotFound::Spec.into()));
        requests.remember(request(2, time(90_000)), Applied::Unchanged(version(2)));
        let text = serde_json::to_string(&requests).unwrap();
        assert_eq!(serde_json::from_str::<Requests>(&text).unwrap(), requests);
    }
}
