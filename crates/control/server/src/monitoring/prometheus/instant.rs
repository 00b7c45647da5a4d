//! Evaluates an instant query to one number, and checks that its data is fresh.

use std::time::Duration;

use icefield_api::Line;
use icefield_client::prometheus::QueryResult;
use icefield_spec::{HttpEndpoint, Millis};
use serde_json::Value;

use super::ask;
use super::selectors::{longest_range, selectors};
use crate::context::ExternalError;
use crate::monitoring::Monitoring;

/// The time for which Prometheus by default answers an instant query from an old sample.
const LOOKBACK: Duration = Duration::from_secs(300);

/// The reason why a query has no usable result. It reads after the query's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error("needs telemetry(prometheus = …)")]
    NoPrometheus,
    #[error("needs namespace(prometheus = True)")]
    NotGranted,
    #[error("cannot be sent to Prometheus: {0}")]
    Request(#[from] ExternalError),
    #[error("was rejected by Prometheus: {0}")]
    Rejected(Line),
    #[error("returns no data, or NaN")]
    NoData,
    #[error("reads stale data: the series of a selector have ended, or are older than {0}")]
    Stale(Millis),
    #[error("returns {0} series; aggregate them, for example with sum()")]
    ManySeries(usize),
    #[error("returns a {0}, not a number")]
    WrongType(Line),
    #[error("returns {0}, but a load must be finite and not negative")]
    NotALoad(f32),
}

/// Returns the result of `expression`, which is not NaN.
///
/// Prometheus goes on answering from old samples: for its lookback of five minutes, and for the length of any range. A rate then falls as
/// if the load had gone. So each selector that had series in that time must still have one with a sample within `max_age`, and some
/// selector must have series.
pub(super) async fn evaluate(
    monitoring: &Monitoring,
    prometheus: &HttpEndpoint,
    expression: &str,
    max_age: Millis,
) -> Result<f64, QueryError> {
    let value = number(monitoring, prometheus, expression).await?.ok_or(QueryError::NoData)?;
    if let Some(query) = staleness_query(expression, max_age)
        && number(monitoring, prometheus, &query).await?.is_some()
    {
        return Err(QueryError::Stale(max_age));
    }
    Ok(value)
}

/// Returns a query that has a result if the data of `expression` is stale; `None` if that has no selector.
fn staleness_query(expression: &str, max_age: Millis) -> Option<String> {
    let window = longest_range(expression).saturating_add(LOOKBACK).as_secs();
    let max_age = max_age.duration().as_millis();
    let selectors = selectors(expression);
    // A failed scrape ends a series at once for an instant selector, but a range still has its samples. `timestamp()` is of no use
    // here: it drops the metric name, and so fails for a selector that matches several.
    let fresh = |selector: &&str| format!("count({selector} and last_over_time({selector}[{max_age}ms]))");
    let ended = |selector: &&str| format!("(count(last_over_time({selector}[{window}s])) unless {})", fresh(selector));
    let any_ended = Vec::from_iter(selectors.iter().map(ended)).join(" or ");
    let any_fresh = Vec::from_iter(selectors.iter().map(fresh)).join(" or ");
    (!selectors.is_empty()).then(|| format!("{any_ended} or absent({any_fresh})"))
}

/// Returns the one number in the result; `None` if it is empty or NaN, like a ratio without requests.
async fn number(
    monitoring: &Monitoring,
    prometheus: &HttpEndpoint,
    expression: &str,
) -> Result<Option<f64>, QueryError> {
    let QueryResult { result_type, result } = ask::<Value>(monitoring, prometheus, expression, None).await?;
    let sample = match (result_type.as_str(), result.as_array().map(Vec::as_slice)) {
        ("scalar", _) => &result,
        ("vector", Some([])) => return Ok(None),
        ("vector", Some([series])) => &series["value"],
        ("vector", Some(all)) => return Err(QueryError::ManySeries(all.len())),
        _ => return Err(QueryError::WrongType(result_type.into())),
    };
    let value: f64 = sample[1].as_str().and_then(|text| text.parse().ok()).ok_or(ExternalError::Unexpected)?;
    Ok((!value.is_nan()).then_some(value))
}
