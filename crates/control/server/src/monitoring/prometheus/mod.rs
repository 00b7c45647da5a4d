//! Reads from the declared Prometheus: charts, and the queries that drive autoscaling and canary analysis.

mod charts;
mod instant;
mod queries;
mod selectors;

use std::time::Duration;

pub(crate) use self::charts::read_charts;
pub(super) use self::queries::{QueryResults, column, run};

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
