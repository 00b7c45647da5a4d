//! Reads charts from the Prometheus that is declared.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use icefield_api::{SCHEMA, SeriesSource, TimeSeries, percent_encode};
use icefield_spec::{HttpEndpoint, Timestamp};
use reqwest::Method;
use serde::Deserialize;

use super::QUERY_TIMEOUT;
use crate::context::{ExternalError, read_json};
use crate::monitoring::Monitoring;

/// The response of `/api/v1/query_range`.
#[derive(Deserialize)]
struct RangeResponse {
    data: Matrix,
}

#[derive(Deserialize)]
struct Matrix {
    result: Vec<RangeVector>,
}

#[derive(Deserialize)]
struct RangeVector {
    values: Vec<(f64, String)>,
}

/// Returns the results of named queries at `count` times, `step` seconds apart, of which the last one is `end`.
pub(crate) async fn read_charts(
    monitoring: &Monitoring,
    prometheus: &HttpEndpoint,
    queries: Vec<(&'static str, String)>,
    (end, step, count): (u32, u32, u32),
) -> Result<TimeSeries, ExternalError> {
    let start = end.saturating_sub(step * (count - 1));
    let read = async |(name, query): (&'static str, String)| {
        let url = format!("{}/api/v1/query_range", prometheus.url.trim_end_matches('/'));
        let url = format!("{url}?start={start}&end={end}&step={step}&query={}", percent_encode(&query));
        let request = monitoring.context.outside.request_to(&monitoring.context, prometheus, Method::GET, &url).await?;
        let response: RangeResponse = read_json(request.timeout(QUERY_TIMEOUT)).await?;
        let mut column = vec![None; count as usize];
        for (time, value) in response.data.result.iter().take(1).flat_map(|series| &series.values) {
            if let Some(place) =
                (*time as u32).checked_sub(start).and_then(|since| column.get_mut((since / step) as usize))
            {
                *place = value.parse().ok().filter(|value: &f32| value.is_finite());
            }
        }
        Ok::<_, ExternalError>((name.to_owned(), column))
    };
    let mut values: BTreeMap<_, _> = try_join_all(queries.into_iter().map(read)).await?.into_iter().collect();
    values.retain(|_, column| column.iter().any(Option::is_some));
    let times =
        (0..count).map(|at| Timestamp::from_millis((u64::from(start) + u64::from(at * step)) * 1_000)).collect();
    Ok(TimeSeries { schema: SCHEMA, source: SeriesSource::Prometheus, times, values })
}
