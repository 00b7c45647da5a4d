//! The certificates of services, and the events about calls that the mesh does not allow.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use icefield_api::{
    DeniedCalls, Done, ErrorCode, EventKind, SCHEMA, SecretValue, ServiceCertificate, ServiceCertificateRequest,
};
use icefield_cluster::state::SecretId;
use icefield_cluster::{Rate, RateLimits, State as Agreed};
use icefield_pki::{Bundle, CertificateAuthority};
use icefield_spec::{DeniedCall, Millis, Name, ServiceName, Timestamp};
use parking_lot::Mutex;

use super::enroll::{invalid_csr, no_signer, no_trust};
use super::secrets::secret_name;
use crate::context::set_own_secret;
use crate::context::{add_event, secret};
use crate::error::ApiError;
use crate::http::app::{App, name};
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;

/// The secret with the CA of a cluster that has none for its machines, as that of `icefield dev`.
const LOCAL_CA: &str = "icefield-mesh";

/// The limits that keep denied calls from pushing all other events out of the log.
pub(crate) struct DenialLimits {
    same: RateLimits<DeniedCall>,
    by_caller: RateLimits<ServiceName>,
    all: RateLimits<()>,
}

impl DenialLimits {
    pub(crate) fn new() -> Mutex<Self> {
        let rate = |burst, seconds: u64| Rate { burst, refill: Millis::new(seconds * 1_000) };
        let same = RateLimits::new(rate(1, 600));
        let by_caller = RateLimits::new(rate(20, 60));
        Mutex::new(Self { same, by_caller, all: RateLimits::new(rate(200, 30)) })
    }

    /// Returns true if the rate limits allow an event for this denied call. Suppressed calls are not tracked, which bounds memory.
    fn take(&mut self, call: &DeniedCall, now: Timestamp) -> bool {
        let caller = &call.rule.caller;
        let has_room = self.same.has(call, now) && self.by_caller.has(caller, now);
        has_room && self.all.take(&(), now) && self.by_caller.take(caller, now) && self.same.take(call, now)
    }
}

/// Issues the certificate of a service to a node that runs it.
pub(crate) async fn certificate(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    sender: Sender,
    body: JsonBody<ServiceCertificateRequest>,
) -> Result<Json<ServiceCertificate>, ApiError> {
    let node = name(&node)?;
    let ServiceCertificateRequest { service, request } = body.parse().await?;
    let state = app.state().await?;
    let Some(spec) = state.spec.as_ref().filter(|spec| spec.mesh.is_some() && runs(&state, &node, &service)) else {
        return Err(ApiError::new(ErrorCode::Conflict, format!("node {node} does not run {service} in the mesh")));
    };
    let (signer, bundle) = match &state.trust.bundle {
        Some(bundle) => (app.vault.signer(&state).map_err(no_signer)?.ok_or_else(no_trust)?, bundle.clone()),
        None => local_ca(&app, &spec.cluster).await.map(|own| (own.clone(), Bundle::from(&own)))?,
    };
    let certificate = signer.issue_for_service(&request, (&spec.cluster, &service), app.clock.now());
    let certificate = certificate.map_err(invalid_csr)?;
    // A replica waits for its certificate, and must not also wait for the log. If this fails, the next renewal is audited.
    tokio::spawn(async move {
        if let Err(error) =
            app.audit_credentials(&sender.author, vec![format!("the mesh certificate of {service}")]).await
        {
            tracing::warn!(%node, ?error, "cannot record a mesh certificate in the audit log yet");
        }
    });
    Ok(Json(ServiceCertificate { schema: SCHEMA, certificate, bundle }))
}

/// Records the calls that a node has denied as events.
pub(crate) async fn denied(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    body: JsonBody<DeniedCalls>,
) -> Result<Json<Done>, ApiError> {
    let node = name(&node)?;
    let DeniedCalls { calls } = body.parse().await?;
    let state = app.state().await?;
    let mesh = state.spec.as_ref().and_then(|spec| spec.mesh.as_ref());
    for call in calls.iter().take(DeniedCalls::MAX_CALLS).filter(|call| runs(&state, &node, &call.service)) {
        let Some(advice) = mesh.map(|mesh| call.advice(mesh.report_only)).filter(|advice| advice.len() < 1_000) else {
            continue;
        };
        if app.denial_limits.lock().take(call, app.clock.now()) {
            add_event(&app, EventKind::Mesh, format!("service {}", call.service), advice).await;
        }
    }
    Ok(Json(Done { schema: SCHEMA }))
}

fn runs(state: &Agreed, node: &Name, service: &ServiceName) -> bool {
    state.placed.on_node(node.as_str()).any(|(replica, _)| replica.service == *service)
}

/// Returns the CA of a cluster without TLS, and creates it at the first call.
async fn local_ca(app: &App, cluster: &Name) -> Result<CertificateAuthority, ApiError> {
    let failed = || ApiError::new(ErrorCode::Unavailable, "the mesh CA is unavailable; try again");
    let id = SecretId { namespace: None, name: secret_name(LOCAL_CA)? };
    // All nodes ask at once, and must get the same one.
    let _guard = app.apply_lock.lock().await;
    if app.state().await?.secrets.newest(&id).is_some() {
        let value = secret(app, &id.name).await.map_err(|_| failed())?;
        return serde_json::from_slice(value.reveal()).map_err(|_| failed());
    }
    let authority = CertificateAuthority::create(cluster, app.clock.now()).map_err(|_| failed())?;
    let value = SecretValue::from(serde_json::to_vec(&authority).map_err(|_| failed())?);
    set_own_secret(app, id.name, &value, "mesh").await.map(|()| authority)
}
