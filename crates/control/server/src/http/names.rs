//! The services and jobs that requests name in their paths.

use std::collections::BTreeSet;

use icefield_api::ErrorCode;
use icefield_cluster::State;
use icefield_spec::{Name, NotFound, ServiceName, ServiceRef};

use super::auth::sender::Sender;
use crate::error::ApiError;

/// Resolves the service or job in a path: `shop.web`, `shop%2Fweb` or just `web`. For a caller limited to `namespaces`, those take
/// precedence. An unknown name is returned unchanged, so that the error can quote it.
///
/// # Errors
/// The text is not a name, or several namespaces have it.
pub(super) fn named(state: &State, text: &str, namespaces: &BTreeSet<Name>) -> Result<ServiceName, ApiError> {
    let written: ServiceRef = text
        .replacen('.', "/", 1)
        .parse()
        .map_err(|error: icefield_spec::InvalidName| ApiError::invalid(error.to_string()))?;
    match state.find_name(&written, namespaces) {
        Ok(found) => Ok(found),
        Err(NotFound::Unknown) => Ok(written.literal().clone()),
        Err(several) => {
            let message = format!("{written} is ambiguous; specify one of {}", several.candidates());
            Err(ApiError::new(ErrorCode::Conflict, message))
        }
    }
}

/// Like [`named`], for a request that reads the service or job.
///
/// # Errors
/// Also if it is outside the sender's namespaces.
pub(super) fn readable(state: &State, text: &str, sender: &Sender) -> Result<ServiceName, ApiError> {
    let name = named(state, text, &sender.author.namespaces)?;
    if sender.scope(state).has(&name) {
        Ok(name)
    } else if state.services.contains_key(&name) || state.jobs.contains_key(&name) {
        Err(ApiError::new(ErrorCode::Forbidden, format!("{name} is outside the namespaces of {}", sender.caller)))
    } else {
        Err(ApiError::not_found(format!("service or job {name} not found")))
    }
}
