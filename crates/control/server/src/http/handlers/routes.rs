//! The HTTP routes of services and gateways.

use std::sync::Arc;

use axum::extract::State;
use axum::http::Uri;
use icefield_api::RouteList;
use icefield_cluster::view;

use crate::acme::certificate_statuses;
use crate::blocking::may_block;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::reading::{Read, ReadResponse};

/// Returns the routes of the services that the caller may read.
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<RouteList>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let mut list = view::routes(&read.state);
    list.routes.retain(|route| sender.scope(&read.state).has(&route.service));
    let gateways: Vec<_> = read.state.spec.iter().flat_map(|spec| spec.gateways()).collect();
    for (name, gateway) in gateways {
        let served: Vec<_> = list.routes.iter_mut().filter(|route| route.gateway.as_ref() == Some(name)).collect();
        if served.is_empty() {
            list.gateway_nodes.remove(name);
            continue;
        }
        let hosts = served.iter().map(|route| route.host.clone()).collect();
        let certificates = may_block(async { certificate_statuses(&app, &read.state, name, gateway, &hosts) }).await;
        // The host name of a rejected route may be another team's.
        for route in served.into_iter().filter(|route| route.rejection.is_none()) {
            route.certificate = certificates.get(&route.host).cloned();
        }
    }
    Ok(read.respond(list))
}
