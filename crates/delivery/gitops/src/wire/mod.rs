//! Git's protocol for pushes, as `gitprotocol-pack(5)` describes it.
//!
//! `git receive-pack` is not used: it would hand a pack to git before anything has measured it, and would leave the hook that builds
//! running when the client has disconnected.

mod pack;
mod packet;
mod progress;
mod request;

pub(crate) use self::pack::copy_pack;
pub(crate) use self::packet::{FLUSH, packet};
pub use self::progress::Progress;
pub(crate) use self::request::{RefName, RefStatus, RefUpdate, UpdateRequest, advertisement};
