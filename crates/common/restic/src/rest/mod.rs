//! Version 2 of [restic's REST protocol](https://restic.readthedocs.io/en/stable/REST_backend.html), with access control.
//!
//! ```text
//! restic ──loopback, password──▶ Tunnel ──mTLS──▶ respond ──▶ Store: a bucket, an SFTP server or a directory
//! ```
//!
//! The [`Tunnel`] keeps the machine's key from restic. [`respond`] runs on a server, which has the target's credentials, or on the node
//! that is the target. It is the only code that decides what a client may change. All stores use restic's own layout.

mod directory;
mod request;
mod respond;
mod s3;
mod sftp;
mod store;
#[cfg(test)]
mod system;
mod tunnel;

pub(crate) use request::WAL;
pub use request::{Access, RestPath, RestRequest};
pub use respond::{Refusal, respond};
pub use store::{AddressFilter, Store, StoreError, TargetOptions};
pub use tunnel::Tunnel;
