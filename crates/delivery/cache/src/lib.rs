//! The Nix binary cache: NARs, narinfos and signatures, a read-only server for peers and for `nix`, and a client that
//! fetches paths from other caches.
//!
//! # Invariants of packages
//!
//! - The cluster state, specs and node configs contain only package names. Names are content hashes, so every copy can be verified
//!   regardless of its sender. Packages are NARs so that nodes can exchange them like closures.
//! - An apply is accepted only once a quorum of servers has its packages. A server that lacks one fetches it from the others.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod blocking_permit;
mod cache_info;
mod compression;
mod directory;
mod fetch;
mod hash;
pub mod nar;
mod narinfo;
mod nix32;
mod packages;
mod server;
mod signature;
mod store;
mod store_path;
mod verifier;

pub use cache_info::CacheInfo;
pub use compression::Compression;
pub use directory::{Directory, DirectoryError};
pub use fetch::{FetchError, FetchOptions, Fetcher, Peers, Source};
pub use hash::{Hash, InvalidHash};
pub use narinfo::{InvalidNarInfo, MAX_NARINFO_SIZE, NarInfo};
pub use packages::{MAX_PACKAGE_SIZE, Packages, ReceiveError, UnpackedPackages, manifest_narinfos, unpack_verified};
pub use server::{Cache, Closures, Limits, Security, Server};
pub use signature::{InvalidKey, PublicKey, SecretKey, Signature};
pub use store::{Nix, NixStore, QueryError};
pub use store_path::{InvalidStorePath, PathHash, StoreDir, StorePath};
