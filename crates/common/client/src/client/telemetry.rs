//! The calls for metrics and their history.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use icefield_api::operations::{
    Apply, GetBlock, GetForecast, GetMetrics, GetNodeConfig, GetNodeMetrics, GetReplay, GetReplicaMetrics, GetSeries,
    GetSlos, ListBlocks,
};
use icefield_api::{
    ApplyRequest, ApplyResponse, BlockPage, Forecast, HistoryBlocks, Replay, SloReport, TimeSeries, TraceParent,
};
use icefield_plan::{Generation, GenerationNumber, ReplicaId};
use icefield_spec::{Millis, Name, ServiceName};
use reqwest::Response;

use super::sending::not_found_as_none;
use super::{Client, ClientError};

/// The source of metrics.
#[derive(Debug, Clone, Copy)]
pub enum MetricsOf<'a> {
    /// The first server that responds.
    Server,
    /// A node and its replicas.
    Node(&'a Name),
    /// A replica's application metrics.
    Replica(&'a ReplicaId),
}

/// A generation of a node's config, with the parent trace span for starting each replica.
pub type TracedGeneration = (Generation, BTreeMap<ReplicaId, TraceParent>);

impl Client {
    /// Returns metrics as text.
    pub async fn metrics(&self, of: MetricsOf<'_>) -> Result<Bytes, ClientError> {
        let request = match of {
            MetricsOf::Server => self.prepare(GetMetrics, [], &())?.request,
            MetricsOf::Node(node) => self.prepare(GetNodeMetrics, [node], &())?.request,
            MetricsOf::Replica(replica) => {
                self.prepare(GetReplicaMetrics, [&replica.service, &replica.index], &())?.request
            }
        };
        Ok(self.send_with_retries(&request, Self::read_full_body).await?.0)
    }

    /// Returns the SLIs and SLOs of one service or of all, over the window `since`.
    pub async fn slos(&self, service: Option<&ServiceName>, since: Millis) -> Result<SloReport, ClientError> {
        self.send_json(self.prepare(GetSlos, [], &())?.query("since", since).query_if("service", service)).await
    }

    /// Returns a service's time series over the window `since`.
    pub async fn service_series(&self, service: &ServiceName, since: Millis) -> Result<TimeSeries, ClientError> {
        self.send_json(self.prepare(GetSeries, [], &())?.query("service", service).query("since", since)).await
    }

    /// Returns the expected load of a service.
    pub async fn forecast(&self, service: &ServiceName) -> Result<Forecast, ClientError> {
        self.call(GetForecast, [service], &()).await
    }

    /// Replays the last `days` of a service's load against each autoscaling rule.
    pub async fn replay(&self, service: &ServiceName, days: u32) -> Result<Replay, ClientError> {
        self.send_json(self.prepare(GetReplay, [service], &())?.query("days", days)).await
    }

    /// Lists the blocks of a server's metrics history: all, or only the `recent` ones.
    pub async fn blocks(&self, recent: bool) -> Result<HistoryBlocks, ClientError> {
        self.send_json(self.prepare(ListBlocks, [], &())?.query("recent", recent)).await
    }

    /// Fetches one page of a metrics history block, starting after the series `from`.
    pub async fn block(&self, key: u64, from: &str) -> Result<BlockPage, ClientError> {
        self.send_json(self.prepare(GetBlock, [&key], &())?.query("from", from)).await
    }

    /// Applies a spec, as a part of the trace of `parent`.
    pub async fn apply_traced(
        &self,
        request: &ApplyRequest,
        parent: Option<TraceParent>,
    ) -> Result<ApplyResponse, ClientError> {
        self.send_json(self.prepare(Apply, [], request)?.with_placement_timeout(&request.spec).within(parent)).await
    }

    /// Like [`Self::node_config`], but also returns each replica's trace span. Units listed in `known` are omitted; see
    /// [`Generation::known_units`]. Returns `None` if generation `after` is still current.
    pub async fn traced_node_config(
        &self,
        node: &Name,
        (after, known): (GenerationNumber, String),
        wait: Duration,
    ) -> Result<Option<TracedGeneration>, ClientError> {
        let call = self
            .prepare(GetNodeConfig, [node], &())?
            .wait(Some(after), wait)
            .header(Generation::KNOWN_UNITS_HEADER, known);
        let read = |response: Response| async {
            let header = response.headers().get(TraceParent::REPLICAS_HEADER).and_then(|value| value.to_str().ok());
            let entries = header.unwrap_or_default().split(',').filter_map(|entry| entry.split_once('='));
            let spans = entries.filter_map(|(replica, span)| replica.parse().ok().zip(span.parse().ok())).collect();
            Ok((Self::read_full_body(response).await?, spans))
        };
        let answered = self.send_with_retries(&call.request, read).await.and_then(|((body, spans), server)| {
            if body.is_empty() {
                return Ok(None);
            }
            let generation = serde_json::from_slice(&body)
                .map_err(|error| ClientError::InvalidResponse { server, reason: error.to_string() })?;
            Ok(Some((generation, spans)))
        });
        not_found_as_none(answered).map(Option::flatten)
    }
}
