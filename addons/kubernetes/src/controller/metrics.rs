use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The metrics of one instance.
pub(super) struct Metrics {
    registry: Registry,
    pub(super) is_leader: Gauge,
    pub(super) gated: Counter,
    pub(super) placed: Counter,
    pub(super) delegated_pods: Counter,
    pub(super) replaced: Counter,
    pub(super) overdue: Counter,
    pub(super) errors: Counter,
    pub(super) rounds: Histogram,
}

impl Metrics {
    pub(super) fn new() -> Self {
        let mut registry = Registry::with_prefix("icefield_scheduler");
        let is_leader = Gauge::default();
        let rounds = Histogram::new(exponential_buckets(0.001, 4.0, 8));
        registry.register("leader", "1 while this instance is the leader", is_leader.clone());
        registry.register("decision_seconds", "Time taken to schedule a batch of pods", rounds.clone());
        let mut counter = |name, help| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        Self {
            gated: counter("pods_gated", "Pods that received a scheduling gate"),
            placed: counter("pods_placed", "Pods assigned to a node"),
            delegated_pods: counter("pods_handed_over", "Pods delegated to kube-scheduler"),
            replaced: counter("pods_replaced", "Pods deleted because kube-scheduler rejected their assigned node"),
            overdue: counter("pods_overdue", "Pods whose scheduling gate the leader did not remove in time"),
            errors: counter("errors", "Failed API requests and watches"),
            is_leader,
            rounds,
            registry,
        }
    }

    /// Returns all metrics as OpenMetrics.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &self.registry);
        text
    }
}
