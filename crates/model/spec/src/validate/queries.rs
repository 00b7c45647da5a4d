use super::Check;
use crate::{Millis, Query, Service, Strategy};

/// The maximum number of queries in a target, and in an analysis.
const MAX_QUERIES: usize = 4;
/// The longest expression, in bytes. It is sent in a URL.
const MAX_LEN: usize = 2_000;

impl Check<'_> {
    /// Checks the PromQL queries of a service. Their syntax is left to Prometheus.
    pub(super) fn queries(&mut self, path: &str, service: &Service) {
        if let Some(auto) = &service.autoscale {
            let queries = auto.target.queries.values().map(|target| &target.query);
            self.query_list(&format!("{path}.replicas"), service, queries);
        }
        let at = format!("{path}.update");
        let analysis = &service.update.analysis;
        self.query_list(&at, service, analysis.values().map(|check| &check.query));
        if !analysis.is_empty() && !matches!(service.update.kind, Strategy::Canary { .. }) {
            self.report(&at, "only a canary can have an analysis");
        }
        for (name, check) in analysis {
            match check.bounds() {
                [None, None] => {
                    self.report(&at, format!("the check {name} has neither min nor max, so it cannot fail"));
                }
                [Some(min), Some(max)] if min > max => {
                    self.report(&at, format!("the check {name} has a min above its max, so it cannot pass"));
                }
                _ => {}
            }
        }
    }

    fn query_list<'q>(&mut self, at: &str, service: &Service, queries: impl ExactSizeIterator<Item = &'q Query>) {
        if queries.len() > MAX_QUERIES {
            self.report(at, format!("{} queries are declared; the limit is {MAX_QUERIES}", queries.len()));
        }
        // A team's file is also checked without the fleet's.
        let has_prometheus = self.spec.telemetry.as_ref().is_some_and(|telemetry| telemetry.prometheus.is_some());
        if queries.len() > 0 && service.namespace.is_none() && !has_prometheus {
            self.report(at, "promql() needs a Prometheus").help =
                Some("add telemetry(prometheus = prometheus(\"http://HOST:9090\"))".into());
        }
        for Query { promql, max_age } in queries {
            if promql.trim().is_empty() || promql.len() > MAX_LEN {
                self.report(at, format!("a query must have from 1 to {MAX_LEN} bytes"));
            }
            if !(Millis::new(1_000)..=Millis::new(3_600_000)).contains(max_age) {
                self.report(at, format!("max_age is {max_age}, but must be from 1s to 1h"));
            }
        }
    }
}
