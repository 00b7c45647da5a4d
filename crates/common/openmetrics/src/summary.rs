//! Reduces the application metrics of a replica to what the history keeps: its requests, and a few sums.

use std::collections::BTreeMap;

use icefield_api::ServiceSample;
use icefield_spec::MetricsEndpoint;

use crate::text::{MetricKind, Reading};

/// The prefixes of runtime and machine metrics. They would crowd out the application's own.
const IGNORED_PREFIXES: [&str; 9] =
    ["process_", "go_", "python_", "nodejs_", "jvm_", "dotnet_", "promhttp_", "node_", "target_"];
/// The maximum length of a retained metric name.
const MAX_NAME_LEN: usize = 100;

/// The totals of one scrape.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Totals {
    requests: f64,
    errors: f64,
    /// Successful requests per bucket, keyed by the upper bound's bit pattern, which preserves the order of positive floats.
    buckets: BTreeMap<u64, f64>,
    values: BTreeMap<String, (MetricKind, f64)>,
}

impl Totals {
    /// Adds a value. `histograms` are the names that the histogram of requests may have.
    pub fn add(&mut self, reading: &Reading<'_>, histograms: &[&str]) {
        let Reading { name, kind, value, .. } = *reading;
        if !value.is_finite() || reading.suffix() == "_created" {
            return;
        }
        if histograms.contains(&reading.family) {
            let is_server_error = |status: &str| status.len() == 3 && status.starts_with('5');
            let is_error =
                MetricsEndpoint::STATUS_LABELS.iter().any(|label| reading.label(label).is_some_and(is_server_error));
            let bound = reading.label("le").and_then(|bound| bound.parse::<f64>().ok());
            match (reading.suffix(), bound.filter(|bound| bound.is_finite() && bound.is_sign_positive())) {
                ("_count", _) => {
                    self.requests += value;
                    self.errors += if is_error { value } else { 0.0 };
                }
                ("_bucket", Some(bound)) if !is_error => {
                    *self.buckets.entry(bound.to_bits()).or_default() += value;
                    if self.buckets.len() > ServiceSample::MAX_HISTOGRAM_BUCKETS {
                        self.buckets.pop_first();
                    }
                }
                _ => {}
            }
        } else if matches!(kind, MetricKind::Counter | MetricKind::Gauge)
            && name.len() <= MAX_NAME_LEN
            && !name.ends_with("_created")
            && !IGNORED_PREFIXES.iter().any(|start| name.starts_with(start))
        {
            self.values.entry(name.to_owned()).or_insert((kind, 0.0)).1 += value;
            if self.values.len() > ServiceSample::MAX_CUSTOM_METRICS {
                self.values.pop_last();
            }
        }
    }

    /// Returns true if the scrape had nothing that is kept.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the deltas over the `seconds` since the scrape `before`. A counter that decreased was reset.
    pub fn since(&self, before: &Self, seconds: f64) -> ServiceSample {
        let nothing = Self::default();
        let counted = if self.requests < before.requests { &nothing } else { before };
        let requests = (self.requests - counted.requests).max(0.0);
        let errors = (self.errors - counted.errors).max(0.0).min(requests);
        let bucket = |(bound, count): (&u64, &f64)| {
            (
                f64::from_bits(*bound),
                (count - counted.buckets.get(bound).unwrap_or(&0.0)).max(0.0).min(requests - errors),
            )
        };
        let values = self.values.iter().filter_map(|(name, (kind, now))| {
            let value = match (kind, before.values.get(name)) {
                (MetricKind::Counter, Some((MetricKind::Counter, then))) => {
                    (if now < then { *now } else { now - then }) / seconds
                }
                (MetricKind::Counter, _) => return None,
                _ => *now,
            };
            value.is_finite().then(|| (name.clone(), value))
        });
        let buckets = self.buckets.iter().map(bucket).collect();
        let sample = ServiceSample { requests, errors, buckets, values: values.collect(), problem: None };
        // Finite values can add up to infinity, which JSON cannot carry.
        if is_plausible(&sample) { sample } else { ServiceSample::default() }
    }
}

/// Returns true if the counts of a sample can be those of real requests.
pub fn is_plausible(sample: &ServiceSample) -> bool {
    let ServiceSample { requests, errors, buckets, values, .. } = sample;
    (0.0..1e12).contains(requests)
        && (0.0..=*requests).contains(errors)
        && buckets.is_sorted_by(|one, other| one.0 < other.0)
        && buckets.iter().all(|(bound, count)| (0.0..1e12).contains(bound) && (0.0..=*requests).contains(count))
        && values.keys().all(|name| name.len() <= MAX_NAME_LEN)
}

/// Adds `more` to `sum`.
pub fn add_sample(sum: &mut ServiceSample, more: ServiceSample) {
    sum.requests += more.requests;
    sum.errors += more.errors;
    // Replicas of two revisions may have different bounds.
    let mut bounds: Vec<f64> = sum.buckets.iter().chain(&more.buckets).map(|(bound, _)| *bound).collect();
    bounds.sort_by(f64::total_cmp);
    bounds.dedup();
    let bounds = bounds.split_off(bounds.len().saturating_sub(ServiceSample::MAX_HISTOGRAM_BUCKETS));
    sum.buckets = bounds.into_iter().map(|bound| (bound, within(sum, bound) + within(&more, bound))).collect();
    for (name, value) in more.values {
        *sum.values.entry(name).or_default() += value;
    }
    while sum.values.len() > ServiceSample::MAX_CUSTOM_METRICS {
        sum.values.pop_last();
    }
    sum.values.retain(|_, value| value.is_finite());
    sum.problem = sum.problem.take().or(more.problem);
}

/// Returns the number of requests known to have succeeded within `seconds`, from the largest bucket at or below that bound.
pub fn within(sample: &ServiceSample, seconds: f64) -> f64 {
    sample.buckets.iter().rev().find(|(bound, _)| *bound <= seconds).map_or(0.0, |(_, count)| *count)
}

/// Returns a latency quantile of the successful requests, in seconds. It is interpolated within its bucket, as in Prometheus.
pub fn quantile(sample: &ServiceSample, quantile: f64) -> Option<f64> {
    let rank = Some((sample.requests - sample.errors) * quantile).filter(|rank| *rank > 0.0)?;
    let mut below = (0.0, 0.0);
    for &(bound, count) in &sample.buckets {
        if count >= rank {
            return Some(below.0 + (bound - below.0) * (rank - below.1) / (count - below.1));
        }
        below = (bound, count);
    }
    sample.buckets.last().map(|(bound, _)| *bound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::TextReader;

    fn scrape(text: &str) -> Totals {
        let mut totals = Totals::default();
        TextReader::new(1_000).feed(text.as_bytes(), &mut |reading| totals.add(reading, &["rpc"])).unwrap();
        totals
    }

    fn requests(fast: u32, slow: u32, failed: u32) -> Totals {
        let all = fast + slow;
        scrape(&format!(
            "# TYPE rpc histogram\nrpc_bucket{{code=\"200\",le=\"0.1\"}} {fast}\nrpc_bucket{{code=\"200\",le=\"0.5\"}} {all}\n\
             rpc_count{{code=\"200\"}} {all}\nrpc_bucket{{code=\"503\",le=\"0.1\"}} {failed}\nrpc_count{{code=\"503\"}} {failed}\n"
        ))
    }

    #[test]
    fn requests_are_counted_since_the_last_scrape_or_a_restart() {
        let sample = requests(18, 7, 3).since(&requests(10, 5, 1), 10.0);
        assert_eq!((sample.requests, sample.errors, within(&sample, 0.3)), (12.0, 2.0, 8.0));
        assert_eq!((quantile(&sample, 0.4), quantile(&sample, 1.0)), (Some(0.05), Some(0.5)));
        let restarted = requests(2, 0, 0).since(&requests(10, 5, 1), 10.0);
        assert_eq!((restarted.requests, restarted.errors, within(&restarted, 0.1)), (2.0, 0.0, 2.0));
    }

    #[test]
    fn histograms_with_other_bounds_add_up_without_a_gain() {
        let mut sum = requests(4, 2, 0).since(&Totals::default(), 1.0);
        add_sample(
            &mut sum,
            ServiceSample { requests: 3.0, buckets: vec![(0.2, 1.0), (1.0, 3.0)], ..ServiceSample::default() },
        );
        assert_eq!(sum.buckets, [(0.1, 4.0), (0.2, 5.0), (0.5, 7.0), (1.0, 9.0)]);
    }

    #[test]
    fn a_metric_that_changes_its_type_is_skipped_once() {
        let [gauge, counter, later] = [("gauge", 900), ("counter", 10), ("counter", 30)]
            .map(|(kind, value)| scrape(&format!("# TYPE a {kind}\na {value}\n")));
        assert_eq!(gauge.since(&counter, 10.0).values["a"], 900.0);
        assert!(counter.since(&gauge, 10.0).values.is_empty());
        assert_eq!(later.since(&counter, 10.0).values["a"], 2.0);
    }

    #[test]
    fn absurd_metrics_stay_small_and_finite() {
        let many: String = (0..400).map(|n| format!("m{n} 1e308\nm{n} 1e308\n")).collect();
        assert_eq!(scrape(&many).values.len(), ServiceSample::MAX_CUSTOM_METRICS);
        let absurd = scrape(&format!(
            "{many}# TYPE rpc histogram\nrpc_count 1e308\nrpc_count 1e308\nrpc_bucket{{le=\"NaN\"}} -1\n"
        ));
        assert_eq!(absurd.since(&Totals::default(), 1.0), ServiceSample::default());
    }
}
