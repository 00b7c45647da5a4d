//! A client for the Prometheus that monitors a Kubernetes cluster.

use std::collections::BTreeMap;

use icefield::CommandError;
use icefield::paint::one_line;
use icefield_client::read_body;
use icefield_platforms::command::http_client;
use icefield_spec::Cpu;
use serde::Deserialize;

use crate::manifests::ObjectId;

const MAX_RESPONSE_BYTES: usize = 256 << 20;

pub(crate) struct Prometheus {
    http: reqwest::Client,
    /// It may contain a user and a password, so messages do not show it.
    url: reqwest::Url,
}

/// The timestamps at which a query is evaluated, in Unix seconds: `count` of them, `step` apart, of which the last is `end`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Times {
    pub(crate) end: u32,
    pub(crate) step: u32,
    pub(crate) count: u32,
}

impl Times {
    pub(crate) const fn at(now: u32) -> Self {
        Self { end: now, step: 1, count: 1 }
    }

    pub(crate) const fn start(self) -> u32 {
        self.end.saturating_sub(self.step * (self.count - 1))
    }
}

/// One series of a result.
#[derive(Debug, Deserialize)]
pub(crate) struct Series {
    metric: BTreeMap<String, String>,
    values: Vec<(f64, String)>,
}

impl Series {
    /// Returns the value of a label, which is empty if the series lacks it.
    pub(crate) fn label(&self, name: &str) -> &str {
        self.metric.get(name).map_or("", String::as_str)
    }

    /// Returns the finite samples, each with its Unix time in seconds.
    pub(crate) fn samples(&self) -> impl Iterator<Item = (u32, f32)> {
        let samples = self.values.iter().filter_map(|(time, value)| Some((*time as u32, value.parse::<f32>().ok()?)));
        samples.filter(|(_, value)| value.is_finite())
    }
}

#[derive(Deserialize)]
struct Response {
    data: Data,
}

#[derive(Deserialize)]
struct Data {
    result: Vec<Series>,
}

impl Prometheus {
    /// Creates a client for the URL of a Prometheus, without `/api/v1`.
    pub(crate) fn new(url: &str) -> Result<Self, CommandError> {
        let url = reqwest::Url::parse(&format!("{}/api/v1/query_range", url.trim_end_matches('/'))).ok();
        let url = url.filter(|url| ["http", "https"].contains(&url.scheme()));
        let invalid = || CommandError::new("invalid Prometheus URL").hint("write it like http://prometheus:9090");
        Ok(Self { http: http_client(None)?, url: url.ok_or_else(invalid)? })
    }

    pub(crate) async fn query(&self, query: &str, times: Times) -> Result<Vec<Series>, CommandError> {
        let mut url = self.url.clone();
        let range = [("start", times.start()), ("end", times.end), ("step", times.step)];
        url.query_pairs_mut()
            .append_pair("query", query)
            .extend_pairs(range.map(|(key, time)| (key, time.to_string())));
        let unreachable =
            |error: reqwest::Error| CommandError::caused_by("cannot reach Prometheus", &error.without_url());
        let response = self.http.get(url).send().await.map_err(unreachable)?;
        let status = response.status();
        let body = read_body(response, MAX_RESPONSE_BYTES).await.map_err(unreachable)?;
        if !status.is_success() {
            let reason = one_line(String::from_utf8_lossy(&body).chars().take(300).collect());
            return Err(CommandError::new(format!("Prometheus rejected {query} with {status}")).cause(reason));
        }
        let response: Response = serde_json::from_slice(&body)
            .map_err(|error| CommandError::caused_by("invalid response from Prometheus", &error))?;
        Ok(response.data.result)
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
