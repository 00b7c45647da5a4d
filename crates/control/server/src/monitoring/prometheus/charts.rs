//! Reads charts from the Prometheus that is declared.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use icefield_api::{SCHEMA, SeriesSource, TimeSeries};
use icefield_client::prometheus::{Series, Times};
use icefield_spec::{HttpEndpoint, Timestamp};

use super::{QueryError, ask};
use crate::context::ExternalError;
use crate::monitoring::Monitoring;

/// Returns the results of named queries at `count` times, `step` seconds apart, of which the last one is `end`.
pub(crate) async fn read_charts(
    monitoring: &Monitoring,
    prometheus: &HttpEndpoint,
    queries: Vec<(&'static str, String)>,
    (end, step, count): (u32, u32, u32),
) -> Result<TimeSeries, ExternalError> {
    let times = Times { end, step, count };
    let start = times.start();
    let read = async |(name, query): (&'static str, String)| {
        let response =
            ask::<Vec<Series>>(monitoring, prometheus, &query, Some(times)).await.map_err(|error| match error {
                QueryError::Request(error) => error,
                error => ExternalError::other(format!("a query {error}")),
            })?;
        let mut column = vec![None; count as usize];
        for (time, value) in response.result.iter().take(1).flat_map(Series::samples) {
            if let Some(place) = time.checked_sub(start).and_then(|since| column.get_mut((since / step) as usize)) {
                *place = Some(value);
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
