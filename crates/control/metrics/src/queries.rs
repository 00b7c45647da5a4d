//! Queries in PromQL, for a Prometheus that scrapes a cluster.

use icefield_openmetrics::exposition::pod_name;
use icefield_openmetrics::namespace_of;
use icefield_spec::{MetricsEndpoint, Millis, Name, ServiceName};

use crate::recorder::Subject;

/// Returns the matchers for the series of a service.
pub(crate) fn of_service(cluster: &Name, service: &ServiceName) -> String {
    format!(r#"cluster="{cluster}",namespace="{}",service="{}""#, namespace_of(service), service.name())
}

/// The histogram of a service's requests.
#[derive(Debug, Clone)]
pub(crate) struct Requests {
    /// A regular expression for the possible metric names of the request histogram.
    pub(crate) names: String,
    /// The PromQL label matchers that select the service.
    pub(crate) matchers: String,
}

impl Requests {
    pub(crate) fn of(cluster: &Name, service: &ServiceName, metrics: &MetricsEndpoint) -> Self {
        Self { names: metrics.request_metrics().join("|"), matchers: of_service(cluster, service) }
    }

    fn rate(&self, suffix: &str, more: &str, window: &str) -> String {
        format!(r#"rate({{__name__=~"({}){suffix}",{}{more}}}[{window}])"#, self.names, self.matchers)
    }

    fn successes() -> String {
        MetricsEndpoint::STATUS_LABELS.map(|label| format!(r#",{label}!~"5..""#)).concat()
    }

    /// Returns the query for all requests per second.
    pub(crate) fn all(&self, window: &str) -> String {
        format!("sum({})", self.rate("_count", "", window))
    }

    /// Returns the query for the requests per second that succeed, within `latency` if there is one.
    pub(crate) fn good(&self, latency: Option<Millis>, window: &str) -> String {
        let good = match latency {
            None => self.rate("_count", &Self::successes(), window),
            // Buckets are cumulative, so the largest one within the latency has the most.
            Some(latency) => {
                let bounds = format!("{},le=~`{}`", Self::successes(), bounds_up_to(latency));
                format!("max without (le) ({})", self.rate("_bucket", &bounds, window))
            }
        };
        format!("(sum({good}) or vector(0))")
    }

    /// Returns the PromQL query of each request chart, keyed by its series name in the built-in history.
    pub(crate) fn charts(&self, window: &str) -> Vec<(&'static str, String)> {
        let buckets = self.rate("_bucket", &Self::successes(), window);
        let quantile = |share: f64| format!("histogram_quantile({share}, sum by (le) ({buckets}))");
        let errors = format!("{} - {}", self.all(window), self.good(None, window));
        vec![
            ("requests_rate", self.all(window)),
            ("errors_rate", errors),
            ("latency_p50", quantile(0.5)),
            ("latency_p99", quantile(0.99)),
        ]
    }
}

/// Returns a regular expression for all numbers of seconds up to `limit`. PromQL cannot compare a label as a number.
fn bounds_up_to(limit: Millis) -> String {
    let whole = (limit.get() / 1_000).min(3_600);
    let fraction = format!("{:03}", limit.get() % 1_000);
    let mut forms = vec![r".*e-.*".to_owned(), whole.to_string()];
    forms.extend(
        (whole > 0)
            .then(|| format!(r"({})(\.\d*)?", (0..whole).map(|less| less.to_string()).collect::<Vec<_>>().join("|"))),
    );
    for (at, digit) in fraction.bytes().enumerate() {
        forms.extend((digit > b'0').then(|| format!(r"{whole}\.{}[0-{}]\d*", &fraction[..at], char::from(digit - 1))));
        forms.push(format!(r"{whole}\.{}0*", &fraction[..=at]));
    }
    forms.join("|")
}

/// Returns the charts of the CPU time and the memory of the replicas that `matchers` select.
pub(crate) fn resource_charts(matchers: &str, window: &str) -> Vec<(&'static str, String)> {
    vec![
        ("cpu", format!("sum(rate(container_cpu_usage_seconds_total{{{matchers}}}[{window}]))")),
        ("memory", format!("sum(container_memory_working_set_bytes{{{matchers}}})")),
    ]
}

/// Returns the charts of the numbers of replicas of the services that `matchers` select.
pub(crate) fn replica_charts(matchers: &str) -> Vec<(&'static str, String)> {
    // For a moment after an election, two servers have these series.
    let count = |state| {
        (
            state,
            format!(r#"sum(max by (namespace, service) (icefield_service_replicas{{{matchers},state="{state}"}}))"#),
        )
    };
    ["healthy", "desired"].map(count).into()
}

/// Returns the queries for the charts of a subject, by the names of the history. `metrics` are those of its service, and rates are
/// taken over `seconds`.
pub fn charts(
    cluster: &Name,
    subject: Subject<'_>,
    metrics: Option<&MetricsEndpoint>,
    seconds: u32,
) -> Vec<(&'static str, String)> {
    let window = format!("{seconds}s");
    let all = format!(r#"cluster="{cluster}""#);
    let within = |service: &ServiceName| {
        format!(r#"{all},namespace="{}",container="{}""#, namespace_of(service), service.name())
    };
    match subject {
        Subject::Cluster => [resource_charts(&all, &window), replica_charts(&all)].concat(),
        Subject::Node(node) => resource_charts(&format!(r#"{all},node="{node}""#), &window),
        Subject::Replica(service, index) => {
            resource_charts(&format!(r#"{},pod="{}""#, within(service), pod_name(service, index)), &window)
        }
        Subject::Service(service) => {
            let requests = metrics.map(|metrics| Requests::of(cluster, service, metrics).charts(&window));
            [
                resource_charts(&within(service), &window),
                replica_charts(&of_service(cluster, service)),
                requests.unwrap_or_default(),
            ]
            .concat()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(60))]

        #[test]
        fn the_expression_matches_the_bounds_up_to_a_limit(limit in prop_oneof![1..3_000_u64, (1..120_u64).prop_map(|n| n * 100)]) {
            let expression = regex::Regex::new(&format!("^(?:{})$", bounds_up_to(Millis::new(limit)).replace(r"\d", "[0-9]"))).unwrap();
            for tenths in (0..1_300).map(|n| n * 100).chain(limit * 10 - 9..limit * 10 + 12) {
                let seconds = tenths as f64 / 1e4;
                for written in [format!("{seconds}"), format!("{seconds:?}"), format!("{seconds:.6}")] {
                    prop_assert_eq!(expression.is_match(&written), tenths <= limit * 10, "{}", written);
                }
            }
            prop_assert!(!expression.is_match("+Inf"));
        }
    }
}
