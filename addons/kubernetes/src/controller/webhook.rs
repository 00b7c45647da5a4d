//! The HTTPS server: the admission webhook, metrics and health.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use data_encoding::BASE64;
use http::{StatusCode, header};
use hyper_util::service::TowerToHyperService;
use icefield_listen::{Host, HttpService, Limits, NewClient, Security};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{Controller, GATED_LABEL};
use crate::install::{NAME, NAMESPACE};
use crate::manifests::{Object, ObjectId, keys};
use crate::{ApiError, Kubernetes};

/// The AdmissionReview size limit in bytes. Larger pods are not gated.
const MAX_REVIEW: usize = 512 << 10;

/// Loads the webhook certificate generated at install time.
pub(super) async fn tls(api: &Kubernetes) -> Result<Arc<ServerConfig>, ApiError> {
    let secret = api.get(&ObjectId::new("Secret", NAMESPACE, NAME)).await?;
    let config = secret.and_then(|secret| {
        let [chain, key] =
            ["tls.crt", "tls.key"].map(|key| BASE64.decode(secret.0["data"][key].as_str()?.as_bytes()).ok());
        let chain = CertificateDer::from_pem_slice(&chain?).ok()?;
        let key = PrivateKeyDer::from_pem_slice(&key?).ok()?;
        #[expect(deprecated, reason = "see `icefield_pki::provider`")]
        let builder = ServerConfig::builder();
        builder.with_no_client_auth().with_single_cert(vec![chain], key).ok()
    });
    let message = "webhook certificate not found; run `icefield kubernetes scheduler install` first".into();
    config.map(Arc::new).ok_or(ApiError::Rejected { status: 404, message })
}

struct Routes(Router);

impl Host for Routes {
    type Body = axum::body::Body;

    fn accept(&self, client: NewClient) -> Option<impl HttpService<Self::Body> + use<>> {
        // Responses have no side effects or secrets. Per-address accounting stops one pod from starving the API server of connections.
        client.slot.authenticate(Some(&client.address.to_string())).ok()?;
        Some(TowerToHyperService::new(self.0.clone()))
    }
}

pub(super) async fn serve(listener: TcpListener, tls: Arc<ServerConfig>, scheduler: Arc<Controller>) {
    let health = async |State(scheduler): State<Arc<Controller>>| {
        if scheduler.cache.is_complete() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
    };
    let metrics = async |State(scheduler): State<Arc<Controller>>| {
        (
            [(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")],
            scheduler.metrics.text(),
        )
    };
    let routes =
        Router::new().route("/gate", post(review)).route("/healthz", get(health)).route("/metrics", get(metrics));
    let routes = Routes(routes.layer(DefaultBodyLimit::max(MAX_REVIEW)).with_state(scheduler));
    let limits = Limits {
        connections: 256,
        authentication_timeout: Duration::from_secs(5),
        head_timeout: Duration::from_secs(120),
        head_bytes: 16 << 10,
        headers: 64,
        buffer: 16 << 10,
        write_timeout: Duration::from_secs(5),
        http2: None,
    };
    icefield_listen::serve(listener, Security::Certificate(tls), limits, Arc::new(routes), std::future::pending())
        .await;
}

/// Admits every pod, with a gate if the Icefield scheduler can place it.
async fn review(State(scheduler): State<Arc<Controller>>, Json(review): Json<Object>) -> Json<Value> {
    let mut response = json!({ "uid": review.text("/request/uid"), "allowed": true });
    if let Some(patch) = gate(&review.0["request"]["object"])
        && scheduler.election.has_live_leader()
    {
        response["patchType"] = "JSONPatch".into();
        response["patch"] = BASE64.encode(patch.to_string().as_bytes()).into();
        scheduler.metrics.gated.inc();
    }
    Json(json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response }))
}

/// Returns the JSON patch that gates a pod, unless its node or its scheduler is chosen already.
fn gate(pod: &Value) -> Option<Value> {
    let meta = &pod["metadata"];
    let spec = &pod["spec"];
    let is_daemon = meta["ownerReferences"].as_array().into_iter().flatten().any(|owner| owner["kind"] == "DaemonSet");
    let is_open =
        spec["nodeName"].is_null() && spec["schedulerName"] == "default-scheduler" && spec["schedulingGates"].is_null();
    let mut labels = meta["labels"].as_object().cloned().unwrap_or_default();
    labels.insert(GATED_LABEL.into(), "true".into());
    (is_open && !is_daemon).then(|| {
        json!([
            { "op": "add", "path": "/spec/schedulingGates", "value": [{ "name": keys::PLACEMENT }] },
            { "op": "add", "path": "/metadata/labels", "value": labels },
        ])
    })
}
