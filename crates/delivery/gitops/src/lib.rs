//! Deploys by `git push`, and branches that the cluster follows.
//!
//! An [`Endpoint`] runs beside a server. It finds out who has connected, and starts a process for each request: a
//! [`Session`]. The session speaks git's protocol, checks what arrives, and has a [`Deployer`] put each branch in force. The
//! deployer runs the pusher's code in a [`Sandbox`].
//!
//! | module | purpose |
//! |---|---|
//! | `endpoint/` | SSH, HTTPS, the socket for the system's sshd, and the rounds of followed branches |
//! | `session` | the process of one request, and its clients of the cluster |
//! | `wire/` | git's protocol for pushes, and the limits of a pack |
//! | `receive` | the order of a push: queue, objects, and a deploy and a verdict for each branch |
//! | `repository` | a repository that the cluster keeps, as packages and a record in its state |
//! | `git`, `tree` | the real `git` on a temporary repository, and the limits of a commit's files |
//! | `remote` | fetches from a followed repository, signatures, and commits for review |
//! | `sandbox/` | bubblewrap, and the limits of a build |
//! | `propose` | a declaration for a repository that has none |
//!
//! No repository on a server's disk is the truth. Each session makes its own from the cluster's record and a cache of packs,
//! so any server can take any push, and a crash leaves no locks behind.
//!
//! # Words
//!
//! - **release**: one spec that a team's stack has had, with its commit.
//! - **environment**: the namespace of a branch other than `main`. It shares the limits of its team's.
//!
//! # Invariants
//!
//! - A branch moves only after a majority of the servers has its objects, and after its declaration is in force. If a push ends between
//!   those two steps, the leader takes its release back (`cluster/src/reconcile/pushes.rs`).
//! - No program of a pushed repository runs outside of a sandbox, and nothing that comes out of one is trusted: packages and closures are
//!   checked against their names, and the spec by the servers, like any user's.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod directories;
mod endpoint;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod git;
mod repository;
mod objects;
mod propose;
mod receive;
mod remote;
mod sandbox;
mod session;
mod tree;
mod wire;

pub use directories::{Directories, random_hex, remove_tree};
pub use endpoint::{Developer, Endpoint, HostKey, call_socket, serve_https, serve_rounds, serve_socket, serve_ssh};
pub use error::PushError;
pub use git::Git;
pub use repository::{LockedRepository, stack_of};
pub use propose::{Proposal, flake_machine, propose};
pub use receive::{Deploy, Deployer, PushOptions, serve_git};
pub use remote::Remote;
pub use sandbox::{Network, Sandbox, SandboxSettings, enter_sandbox};
pub use session::{Connections, GitPhase, GitRequest, GitService, Lease, Session, Task, Ticket};
pub use wire::Progress;
