//! The services and jobs that requests name in their paths.

use std::collections::BTreeSet;

use icefield_api::ErrorCode;
use icefield_cluster::State;
use icefield_spec::{Name, NotFound, ServiceName, ServiceRef};

use super::failure::Failure;

/// Returns the service or job that a path names: `shop.web`, `shop%2Fweb` or just `web`. Someone who may change only
/// `namespaces` means those first. A name that nothing has is returned as it is, for the answer to name it.
///
/// # Errors
/// The text is not a name, or several namespaces have it.
pub(super) fn named(state: &State, text: &str, namespaces: &BTreeSet<Name>) -> Result<ServiceName, Failure> {
    let written: ServiceRef = text
        .replacen('.', "/", 1)
        .parse()
        .map_err(|error: icefield_spec::InvalidName| Failure::invalid(error.to_string()))?;
    match state.find_name(&written, namespaces) {
        Ok(found) => Ok(found),
        Err(NotFound::Unknown) => Ok(written.literal().clone()),
        Err(several) => {
            let message = format!("{written} can be any of {}; say which", several.candidates());
            Err(Failure::new(ErrorCode::Conflict, message))
        }
    }
}
