//! Authorisation: the rules that say which caller may do what. Nothing here reads a clock, a file or the network: the
//! caller, the operation and the replicated state are arguments.

mod admission;
mod allows;
mod budget;
mod caller;
#[cfg(test)]
mod competition;
mod credential_reads;
mod namespaces;
mod scope;
mod throttle;

pub use admission::{check_admission, check_rollback, check_session};
pub use allows::{Denied, allows};
pub use budget::check_request_size;
pub use caller::{Caller, Credentials, Peer};
pub use credential_reads::CredentialReads;
pub use namespaces::changes_outside;
pub use scope::Scope;
pub(crate) use scope::namespace_in;
pub use throttle::RejectionThrottle;
