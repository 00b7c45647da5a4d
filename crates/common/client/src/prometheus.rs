//! Queries to [the HTTP API of Prometheus](https://prometheus.io/docs/prometheus/latest/querying/api/). The caller builds the request,
//! with its own credentials and timeout.

use std::collections::BTreeMap;

use icefield_api::{Line, percent_encode};
use reqwest::{RequestBuilder, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{read_body, send_untrusted};

/// The timestamps at which a query is evaluated, in Unix seconds.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// The last one.
    pub end: u32,
    /// The distance between two.
    pub step: u32,
    /// Their number, at least 1.
    pub count: u32,
}

impl Times {
    /// Returns the single time `now`.
    pub const fn at(now: u32) -> Self {
        Self { end: now, step: 1, count: 1 }
    }

    /// Returns the first timestamp.
    pub const fn start(self) -> u32 {
        self.end.saturating_sub(self.step * (self.count - 1))
    }
}

/// The result of a query.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueryResult<T> {
    /// The type: `scalar`, `string`, `vector` or `matrix`.
    #[serde(default)]
    pub result_type: String,
    /// The value. That of a range query is a list of [`Series`].
    pub result: T,
}

/// One series of the result of a range query.
#[derive(Debug, Deserialize)]
pub struct Series {
    #[serde(default)]
    metric: BTreeMap<String, String>,
    values: Vec<(f64, String)>,
}

impl Series {
    /// Returns the value of a label, which is empty if the series lacks it.
    pub fn label(&self, name: &str) -> &str {
        self.metric.get(name).map_or("", String::as_str)
    }

    /// Returns the finite samples, each with its Unix time in seconds.
    pub fn samples(&self) -> impl Iterator<Item = (u32, f32)> {
        let samples = self.values.iter().filter_map(|(time, value)| Some((*time as u32, value.parse::<f32>().ok()?)));
        samples.filter(|(_, value)| value.is_finite())
    }
}

/// The reason why a query has no result. None has the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub enum PrometheusError {
    /// The request has failed.
    #[error(transparent)]
    Unreachable(reqwest::Error),
    /// Prometheus cannot parse or evaluate the query, for this reason.
    #[error("{0}")]
    Rejected(Line),
    /// Prometheus, or a proxy before it, has answered with another error.
    #[error("unexpected HTTP status {0}")]
    Status(StatusCode),
    /// The response is too large, or no result.
    #[error("unexpected response")]
    Unexpected,
}

/// Returns the URL of a range query; without `times`, that of an instant query. `base` is the URL without `/api/v1`.
pub fn query_url(base: &str, query: &str, times: Option<Times>) -> String {
    let (base, query) = (base.trim_end_matches('/'), percent_encode(&query));
    match times {
        Some(times @ Times { end, step, .. }) => {
            format!("{base}/api/v1/query_range?start={}&end={end}&step={step}&query={query}", times.start())
        }
        None => format!("{base}/api/v1/query?query={query}"),
    }
}

/// Sends a request for a [`query_url`], and reads at most `max_bytes` of the response.
///
/// # Errors
/// See [`PrometheusError`].
pub async fn query<T: DeserializeOwned>(
    request: RequestBuilder,
    max_bytes: usize,
) -> Result<QueryResult<T>, PrometheusError> {
    #[derive(Deserialize)]
    struct Response<T> {
        data: Option<QueryResult<T>>,
        error: Option<String>,
    }
    let unreachable = |error: reqwest::Error| PrometheusError::Unreachable(error.without_url());
    let response = send_untrusted(request).await.map_err(unreachable)?;
    let status = response.status();
    // With 400 and 422, the body says what is wrong with the query.
    if !status.is_success() && ![400, 422].contains(&status.as_u16()) {
        return Err(PrometheusError::Status(status));
    }
    match serde_json::from_slice(&read_body(response, max_bytes).await.map_err(unreachable)?) {
        Ok(Response { error: Some(error), .. }) => Err(PrometheusError::Rejected(error.into())),
        Ok(Response { data: Some(data), .. }) => Ok(data),
        _ => Err(PrometheusError::Unexpected),
    }
}
