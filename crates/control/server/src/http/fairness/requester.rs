use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::http::Extensions;
use axum::http::request::Parts;
use icefield_cluster::access::Caller;
use icefield_listen::{ConnectionSlot, network};
use icefield_spec::Name;

use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::guard::{original_sender, token};
use crate::http::limits::AUTHENTICATION_TIMEOUT;

/// The client that is charged for a request, as clients share a server's capacity.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Requester {
    /// A server, or anyone in a cluster without certificates. It has no limit of its own.
    Trusted,
    /// A node's agent, identified by its client certificate.
    Node(Name),
    /// A client with a user token.
    User(Name),
    /// Anyone else, by the address that [`network`] returns.
    Unauthenticated(IpAddr),
}

impl Requester {
    /// Finds out who is charged for a request, according to this server's own state.
    pub(crate) async fn of(app: &App, parts: &Parts) -> Self {
        let state = app.group.state().await;
        let peer = original_sender(app, &state, parts);
        match Caller::of(&state.trust, &peer.presented, token(&parts.headers), app.clock.now()) {
            Caller::Local | Caller::Server(_) => Self::Trusted,
            Caller::Node(name) => Self::Node(name),
            Caller::User { name, .. } => Self::User(name),
            Caller::Anonymous(_) => {
                Self::Unauthenticated(network(peer.from.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into())))
            }
        }
    }

    /// True if the client is authenticated.
    pub(crate) fn is_known(&self) -> bool {
        !matches!(self, Self::Unauthenticated(_))
    }

    /// Promotes the connection to an authenticated slot, if the request has authenticated its sender.
    pub(crate) fn claim_slot(&self, extensions: &Extensions) -> Result<(), ApiError> {
        let Some(slot) = extensions.get::<Arc<ConnectionSlot>>() else { return Ok(()) };
        let kept = match self {
            Self::Trusted => slot.authenticate(None),
            Self::Node(name) => slot.authenticate(Some(&format!("node/{name}"))),
            Self::User(name) => slot.authenticate_user(&format!("user/{name}")),
            Self::Unauthenticated(_) => return Ok(()),
        };
        kept.map_err(|full| {
            let seconds = AUTHENTICATION_TIMEOUT.as_secs();
            ApiError::overloaded(format!(
                "{} connections are open; this one closes within {seconds} seconds",
                full.slots
            ))
        })
    }
}
