//! Reads from the declared Prometheus: charts, and the queries that drive autoscaling and canary analysis.

mod charts;
mod instant;
mod queries;
mod selectors;

use std::time::Duration;

use icefield_client::prometheus::{PrometheusError, QueryResult, Times, query, query_url};
use icefield_spec::HttpEndpoint;
use reqwest::Method;
use serde::de::DeserializeOwned;

use self::instant::QueryError;
use crate::context::ExternalError;
use crate::monitoring::Monitoring;

pub(crate) use self::charts::read_charts;
pub(super) use self::queries::{QueryResults, column, run};

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends a query to Prometheus, with its credentials.
async fn ask<T: DeserializeOwned>(
    monitoring: &Monitoring,
    prometheus: &HttpEndpoint,
    text: &str,
    times: Option<Times>,
) -> Result<QueryResult<T>, QueryError> {
    let url = query_url(&prometheus.url, text, times);
    let request = monitoring.context.outside.request_to(&monitoring.context, prometheus, Method::GET, &url).await?;
    query(request.timeout(QUERY_TIMEOUT), 1 << 20).await.map_err(|error| match error {
        PrometheusError::Rejected(reason) => QueryError::Rejected(reason),
        PrometheusError::Unreachable(error) => ExternalError::from(error).into(),
        PrometheusError::Status(status) => ExternalError::Status(status).into(),
        PrometheusError::Unexpected => ExternalError::Unexpected.into(),
    })
}
