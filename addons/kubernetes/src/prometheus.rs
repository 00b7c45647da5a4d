//! A client for the Prometheus that monitors a Kubernetes cluster.

use std::collections::BTreeMap;

use icefield::CommandError;
use icefield_client::prometheus::{self, PrometheusError, query_url};
pub(crate) use icefield_client::prometheus::{Series, Times};
use icefield_platforms::command::http_client;
use icefield_spec::Cpu;

use crate::manifests::ObjectId;

const MAX_RESPONSE_BYTES: usize = 256 << 20;

pub(crate) struct Prometheus {
    http: reqwest::Client,
    /// It may contain a user and a password, so messages do not show it.
    url: reqwest::Url,
}

impl Prometheus {
    /// Creates a client for the URL of a Prometheus, without `/api/v1`.
    pub(crate) fn new(url: &str) -> Result<Self, CommandError> {
        let url = reqwest::Url::parse(url).ok();
        let url = url.filter(|url| ["http", "https"].contains(&url.scheme()));
        let invalid = || CommandError::new("invalid Prometheus URL").hint("write it like http://prometheus:9090");
        Ok(Self { http: http_client(None)?, url: url.ok_or_else(invalid)? })
    }

    pub(crate) async fn query(&self, query: &str, times: Times) -> Result<Vec<Series>, CommandError> {
        let request = self.http.get(query_url(self.url.as_str(), query, Some(times)));
        prometheus::query(request, MAX_RESPONSE_BYTES).await.map(|data| data.result).map_err(|error| match error {
            PrometheusError::Unreachable(error) => CommandError::caused_by("cannot reach Prometheus", &error),
            PrometheusError::Unexpected => CommandError::new("invalid response from Prometheus"),
            error => CommandError::caused_by(format!("Prometheus rejected {query}"), &error),
        })
    }

    /// Returns each pod's CPU usage over the last ten minutes, as the kubelets report it.
    ///
    /// # Errors
    /// Prometheus cannot be reached, or knows no pod.
    pub(crate) async fn cpu_usage(&self, now: u32) -> Result<BTreeMap<ObjectId, Cpu>, CommandError> {
        const QUERY: &str = r#"sum by (namespace, pod) (rate(container_cpu_usage_seconds_total{container!=""}[10m]))"#;
        let usage = |series: &Series| {
            let (_, cores) = series.samples().next()?;
            let pod = ObjectId::new("Pod", series.label("namespace"), series.label("pod"));
            Some((pod, Cpu::from_millis((cores * 1e3).round() as u64)))
        };
        let usage: BTreeMap<_, _> = self.query(QUERY, Times::at(now)).await?.iter().filter_map(usage).collect();
        if usage.is_empty() {
            return Err(CommandError::new("Prometheus has no recent container_cpu_usage_seconds_total")
                .hint("let it scrape /metrics/cadvisor of the kubelets"));
        }
        Ok(usage)
    }
}

/// Returns the time in Unix seconds.
pub(crate) fn now() -> u32 {
    u32::try_from(jiff::Timestamp::now().as_second()).unwrap_or(u32::MAX)
}
