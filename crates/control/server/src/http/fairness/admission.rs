use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use hyper::body::Body as _;
use icefield_api::{BodySize, RequestKind};

use super::requester::Requester;
use super::shares::{Share, ShareError, Shares};
use crate::context::Streaming;
use crate::error::ApiError;
use crate::http::limits::{
    MIN_RESPONSE_CHARGE, RESPONSE_MEMORY, RESPONSE_MEMORY_PER_CLIENT, RequestLimit, body_limit, request_limit,
};
use crate::http::response::ChargedBody;

/// Admission control. It limits the concurrent requests of each kind, the memory for request bodies, and the memory for unread responses.
/// Each requester gets only a share of these.
#[derive(Debug)]
pub(crate) struct Admission {
    kinds: [Shares; RequestKind::ALL.len()],
    /// The memory for request bodies, in bytes.
    bodies: [Shares; BodyBudget::ALL.len()],
    /// The memory for responses, in bytes.
    responses: Shares,
}

/// The memory budget for a request body. Each group of senders has a budget of its own, so that none keeps the bodies
/// of another from being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyBudget {
    /// The budget for status reports from agents.
    Agents,
    /// The bodies of other authenticated senders.
    Known,
    /// The bodies of unauthenticated senders.
    Unauthenticated,
}

/// The slot and the memory that a request holds while in flight.
#[derive(Debug)]
pub(crate) struct Admitted {
    slot: Share,
    requester: Arc<Requester>,
    _body: Option<Share>,
}

/// The memory that a request body holds. While its body is still arriving, a request holds nothing else, so slow
/// senders do not keep others from being served.
#[derive(Debug)]
pub(crate) struct BodyMemory<'a> {
    held: Option<Share>,
    budget: BodyBudget,
    requester: Arc<Requester>,
    bodies: &'a Shares,
}

impl BodyBudget {
    const ALL: [Self; 3] = [Self::Agents, Self::Known, Self::Unauthenticated];

    fn shares(self) -> Shares {
        // Every sender may have at least one body of the maximum size.
        let (total, largest) = match self {
            Self::Agents => (128 << 20, BodySize::Heartbeat),
            Self::Known => (256 << 20, BodySize::Large),
            Self::Unauthenticated => (8 << 20, BodySize::Small),
        };
        Shares::new(total, 4, body_limit(largest))
    }
}

impl Admission {
    pub(crate) fn new() -> Self {
        Self {
            kinds: RequestKind::ALL.map(|kind| {
                let limit = request_limit(kind);
                Shares::new(limit.total, limit.divisor, 2)
            }),
            bodies: BodyBudget::ALL.map(BodyBudget::shares),
            responses: Shares::new(RESPONSE_MEMORY, 4, RESPONSE_MEMORY_PER_CLIENT),
        }
    }

    /// Rejects a request, before its body is read, if it could not be admitted.
    pub(crate) fn check(&self, kind: RequestKind, requester: &Requester) -> Result<(), ApiError> {
        self.check_response_memory(requester)?;
        self.kinds[kind as usize].check(requester, 1).map_err(|why| too_many(kind, why))
    }

    /// Rejects a requester whose unread responses hold more than its share of memory.
    fn check_response_memory(&self, requester: &Requester) -> Result<(), ApiError> {
        if let Err(ShareError::OwnLimit(bytes)) = self.responses.check(requester, 0) {
            let message =
                format!("you have {} MiB of unread responses; read them, or cancel the requests", bytes >> 20);
            return Err(ApiError::overloaded(message));
        }
        Ok(())
    }

    /// Starts to account for a request body, which does not hold any memory yet.
    pub(crate) fn body(&self, budget: BodyBudget, requester: &Arc<Requester>) -> BodyMemory<'_> {
        BodyMemory { held: None, budget, requester: Arc::clone(requester), bodies: &self.bodies[budget as usize] }
    }

    /// Admits a request whose whole body has arrived, or rejects it immediately.
    pub(crate) fn admit(&self, kind: RequestKind, body: BodyMemory<'_>) -> Result<Admitted, ApiError> {
        let BodyMemory { held, requester, .. } = body;
        let slot = self.kinds[kind as usize].take(&requester, 1).map_err(|why| too_many(kind, why))?;
        Ok(Admitted { slot, requester, _body: held })
    }

    /// Charges the requester for a response until it is fully received or the client disconnects. The request's own slot and memory are
    /// released; only a streaming response keeps its slot.
    pub(crate) fn charge_until_sent(&self, admitted: Admitted, kind: RequestKind, mut response: Response) -> Response {
        let on_its_way = response.extensions_mut().remove::<Streaming>().is_some()
            || matches!(kind, RequestKind::Stream | RequestKind::Session | RequestKind::Backup);
        let Admitted { slot, requester, .. } = admitted;
        // Requests that were admitted together get their responses later. Those that only read can be repeated.
        if matches!(kind, RequestKind::Read | RequestKind::Watch)
            && let Err(failure) = self.check_response_memory(&requester)
        {
            return failure.into_response();
        }
        let share = match response.body().size_hint().exact() {
            Some(0) => return response,
            Some(size) if !on_its_way => {
                self.responses.charge(&requester, usize::try_from(size).unwrap_or(usize::MAX).max(MIN_RESPONSE_CHARGE))
            }
            _ => slot,
        };
        response.map(|body| ChargedBody::body(body, share))
    }
}

impl BodyMemory<'_> {
    /// Reserves memory until the body holds `bytes` in total, or rejects the request at once.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), ApiError> {
        let more = bytes.saturating_sub(self.held.as_ref().map_or(0, Share::amount));
        let more = self.bodies.take(&self.requester, more).map_err(|why| {
            ApiError::overloaded(match why {
                ShareError::Full => format!("{} MiB of request bodies are buffered", self.bodies.total() >> 20),
                ShareError::OwnLimit(own) => {
                    format!("you have {} KiB of request bodies buffered in the {:?} budget", own >> 10, self.budget)
                }
            })
        })?;
        match &mut self.held {
            Some(held) => held.merge(more),
            none => *none = Some(more),
        }
        Ok(())
    }
}

fn too_many(kind: RequestKind, why: ShareError) -> ApiError {
    let RequestLimit { total, noun, .. } = request_limit(kind);
    ApiError::overloaded(match why {
        ShareError::Full => format!("{total} {noun} are in flight"),
        ShareError::OwnLimit(own) => format!("you have {own} {noun} in flight"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> Arc<Requester> {
        Arc::new(Requester::User(icefield_spec::Name::new(name).unwrap()))
    }

    fn admit(admission: &Admission, kind: RequestKind, requester: &Arc<Requester>) -> Result<Admitted, ApiError> {
        admission.check(kind, requester)?;
        admission.admit(kind, admission.body(BodyBudget::Known, requester))
    }

    #[test]
    fn one_kind_does_not_starve_another() {
        let admission = Admission::new();
        let anyone = Arc::new(Requester::Trusted);
        let all = (0..request_limit(RequestKind::Compute).total)
            .map(|_| admit(&admission, RequestKind::Compute, &anyone).unwrap());
        let mut held: Vec<Admitted> = all.collect();
        let rejected = admit(&admission, RequestKind::Compute, &anyone).unwrap_err().into_response();
        assert_eq!(rejected.status(), 429);
        assert_eq!(rejected.headers()["retry-after"], "1");
        for kind in RequestKind::ALL.into_iter().filter(|kind| *kind != RequestKind::Compute) {
            assert!(admit(&admission, kind, &anyone).is_ok(), "{kind:?}");
        }
        held.pop();
        assert!(admit(&admission, RequestKind::Compute, &anyone).is_ok());
    }

    #[test]
    fn unread_responses_are_charged_to_the_requester() {
        let admission = Admission::new();
        let [vera, adam] = ["vera", "adam"].map(user);
        let ask = |kind, requester, bytes: usize| {
            let admitted = admit(&admission, kind, requester)?;
            Ok::<_, ApiError>(admission.charge_until_sent(admitted, kind, vec![0_u8; bytes].into_response()))
        };
        let mut untaken = Vec::new();
        while let Ok(response) = ask(RequestKind::Read, &vera, 4 << 20) {
            untaken.push(response);
            assert!(untaken.len() < 100, "there is no end");
        }
        assert!(untaken.len() > 10, "{}", untaken.len());
        for kind in RequestKind::ALL {
            assert!(ask(kind, &vera, 1).is_err() && ask(kind, &adam, 4 << 20).is_ok(), "{kind:?}");
        }
        untaken.truncate(10);
        assert!(ask(RequestKind::Read, &vera, 1).is_ok());
        // A log stream holds its slot until its reader disconnects.
        let logs: Vec<_> = std::iter::from_fn(|| ask(RequestKind::Stream, &vera, 1).ok()).collect();
        assert!(logs.len() > 50 && logs.len() < request_limit(RequestKind::Stream).total / 2, "{}", logs.len());
        assert!(ask(RequestKind::Stream, &adam, 1).is_ok());
    }

    #[test]
    fn concurrent_requests_do_not_exceed_the_response_memory() {
        let admission = Admission::new();
        let admitted: Vec<_> =
            (0..100).map(|_| admit(&admission, RequestKind::Watch, &user("vera")).unwrap()).collect();
        let large = bytes::Bytes::from(vec![0; 32 << 20]);
        let response =
            |admitted| admission.charge_until_sent(admitted, RequestKind::Watch, large.clone().into_response());
        let responses: Vec<Response> = admitted.into_iter().map(response).collect();
        let held = responses.iter().filter(|response| response.status() == 200).count() * large.len();
        assert!((1..=RESPONSE_MEMORY / 2).contains(&held), "{held}");
    }

    #[test]
    fn bodies_are_bounded_for_each_who_sends_them() {
        let admission = Admission::new();
        let [vera, adam] = ["vera", "adam"].map(user);
        let largest = body_limit(BodySize::Large);
        let mut large = admission.body(BodyBudget::Known, &vera);
        for bytes in [1, 1 << 20, largest] {
            large.hold(bytes).unwrap();
        }
        assert!(admission.body(BodyBudget::Known, &vera).hold(1).is_err());
        admission.body(BodyBudget::Known, &adam).hold(largest).unwrap();
        drop(large);
        admission.body(BodyBudget::Known, &vera).hold(largest).unwrap();
    }
}
