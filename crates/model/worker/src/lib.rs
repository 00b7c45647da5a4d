//! Runs computations in separate processes, in which the kernel limits memory and time.
//!
//! Some of what users declare is a program: a Starlark file, or a template. Its interpreter limits the number of steps, but a single step
//! can double a string. Only the kernel can keep it from using up all memory of a server or an agent.
//!
//! [`run_worker`] starts such a process, writes requests to its stdin and collects the responses. The process needs no code for the limits:
//! its rlimits are set from outside, before the first request. [`TemplateWorker`] renders configuration templates this way.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod failure;
mod pipes;
mod run;
mod templates;

pub use failure::WorkerError;
pub use run::{Limits, WorkerOutput, run_worker};
pub use templates::{TemplateRequest, TemplateWorker};
