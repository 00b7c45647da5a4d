use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ServiceName;

/// The request counters that a gateway reports to its agent through a file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GatewayReport {
    /// The start of the worker process, in milliseconds since the Unix epoch. Each worker counts from zero.
    pub worker: u64,
    /// The requests on the routes to each service.
    pub services: BTreeMap<ServiceName, RoutedRequests>,
}

/// A number of requests, as their clients saw them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RoutedRequests {
    /// All requests that got a response.
    pub requests: u64,
    /// The number of 5xx responses, from a replica or from the gateway.
    pub errors: u64,
}

impl GatewayReport {
    /// The file's name in the gateway's working directory.
    pub const FILE: &str = "requests.json";

    /// Returns the requests of each service since the `earlier` report.
    pub fn since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = (&'a ServiceName, RoutedRequests)> {
        self.services.iter().map(|(service, now)| {
            let before = earlier.services.get(service).filter(|before| before.requests <= now.requests);
            let before = match before {
                Some(before) if earlier.worker == self.worker => *before,
                _ => Default::default(),
            };
            let errors = now.errors.saturating_sub(before.errors);
            (service, RoutedRequests { requests: now.requests - before.requests, errors })
        })
    }
}

impl RoutedRequests {
    /// Returns the sum of both.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            errors: self.errors.saturating_add(other.errors),
        }
    }
}
