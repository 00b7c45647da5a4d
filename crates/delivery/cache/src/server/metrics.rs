//! The metrics of a cache.

use std::sync::atomic::{AtomicU64, Ordering};

use hyper::{Method, StatusCode};
use icefield_openmetrics::exposition::{own_process, write};

use super::route::Target;

const REQUEST_KINDS: [&str; 4] = ["narinfo", "nar", "upload", "other"];
const OUTCOMES: [&str; 4] = ["done", "missing", "refused", "failed"];

/// Request counters, by kind and outcome.
#[derive(Debug, Default)]
pub(super) struct RequestCounts([[AtomicU64; 4]; 4]);

impl RequestCounts {
    /// Counts a completed request.
    pub(super) fn add(&self, method: &Method, target: Option<&Target<'_>>, status: StatusCode) {
        let kind = match target {
            _ if method == Method::PUT => 2,
            Some(Target::NarInfo(_)) => 0,
            Some(Target::Nar(..)) => 1,
            _ => 3,
        };
        let outcome = match status.as_u16() {
            ..400 => 0,
            404 => 1,
            400..500 => 2,
            _ => 3,
        };
        self.0[kind][outcome].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counts as OpenMetrics.
    pub(super) fn text(&self) -> String {
        let counts = self.0.each_ref().map(|kind| kind.each_ref().map(|count| count.load(Ordering::Relaxed)));
        let mut text = String::new();
        // Writing to a string does not fail.
        let _ = write(&mut text, None, move |out| {
            let mut requests = out.counter("icefield_cache_requests", "Requests served by this cache.")?;
            for (kind, counts) in REQUEST_KINDS.into_iter().zip(counts) {
                let mut outcomes = OUTCOMES.into_iter().zip(counts);
                outcomes.try_for_each(|(outcome, count)| {
                    requests.add(&[("kind", kind), ("outcome", outcome)], count as f64)
                })?;
            }
            out.process(own_process())
        });
        text
    }
}
