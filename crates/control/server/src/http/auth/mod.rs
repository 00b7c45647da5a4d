//! Authentication and authorization of requests.

pub(crate) mod guard;
pub(crate) mod long_request;
pub(crate) mod pins;
pub(crate) mod sender;
pub(crate) mod token_expiry;
