//! Push-to-deploy and GitOps sync.
//!
//! An [`Endpoint`] runs alongside a server. Its unprivileged [`Listener`] authenticates clients, and it spawns a [`Session`] process
//! per request. The session speaks the
//! git protocol, validates the pack, and has a [`Deployer`] apply each branch. The deployer runs the pushed code in a [`Sandbox`].
//!
//! | module | purpose |
//! |---|---|
//! | `endpoint/` | the listener with SSH and HTTPS, the socket for it and the system sshd, and GitOps sync scheduling |
//! | `session` | the per-request process and its cluster clients |
//! | `wire/` | the receive-pack protocol, and pack limits |
//! | `receive` | the push pipeline: lock, store objects, then deploy and report each branch |
//! | `repository` | a hosted repository: packages plus a record in the cluster state |
//! | `git` | the `git` CLI on a temporary repository |
//! | `checkout/` | writes the used parts of a commit, with submodules and Git LFS content, within limits |
//! | `fetcher` | sandboxed access to other git servers |
//! | `remote` | GitOps fetches, signature verification, and commits for review |
//! | `sandbox/` | bubblewrap, and build resource limits |
//! | `pipeline/` | build, plan, apply and rollback of a commit; builds on reserved nodes; the sync of a GitOps source |
//!
//! No on-disk repository is the source of truth. Each session assembles its own from the cluster's record and a pack cache, so any server
//! can accept any push, and a crash leaves no stale locks.
//!
//! # Terminology
//!
//! - **release**: one applied spec of a team's stack, with its commit.
//! - **environment**: the namespace of a branch other than `main`. It shares the limits of its team's namespace.
//!
//! # Invariants
//!
//! - A branch is updated only after a quorum of servers has its objects and its stack is applied. If a push is interrupted between the
//!   apply and the update, the leader rolls the release back (`cluster/src/reconcile/pushes.rs`).
//! - Pushed code runs only in a sandbox, and all sandbox output is untrusted: packages and closures are verified against their content
//!   hashes, and the servers validate the spec like any user's.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod checkout;
mod directories;
mod endpoint;
mod error;
mod fetcher;
mod flake_machine;
#[doc(hidden)]
pub mod fuzz;
mod git;
mod objects;
mod pipeline;
mod receive;
mod remote;
mod repository;
mod sandbox;
mod session;
mod wire;

pub use checkout::lfs::NO_LFS_SERVER;
pub use directories::{Directories, remove_tree};
pub use endpoint::{Developer, Endpoint, Listener, call_socket, run_sync_loop, serve_socket};
pub use error::PushError;
pub use git::Git;
pub use pipeline::{
    BuildJob, BuildSettings, Evaluator, addresses, check_tools, describe_route, push, rollback, routes_of, run_build,
    run_remote_build, sync, unknown_stack,
};
pub use receive::{Deploy, Deployer, PushOptions, serve_git};
pub use remote::Remote;
pub use repository::{LockedRepository, stack_of};
pub use sandbox::{Network, Sandbox, SandboxSettings, enter_sandbox};
pub use session::{Connections, GitPhase, GitRequest, GitService, Lease, Session, SessionRequest, Task};
pub use wire::Progress;
