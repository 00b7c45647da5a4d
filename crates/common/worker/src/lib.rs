//! Runs computations in separate processes, in which the kernel limits memory and time.
//!
//! Some of what users declare is a program: a Starlark file, or a template. Its interpreter limits the number of steps,
//! but a single step can double a text. Only the kernel can keep it from using up all memory of a server or an agent.
//!
//! [`run_worker`] starts such a process, limits it, writes questions to its standard input and collects the responses. The
//! process itself needs no code for the limits: they are set from outside, before it gets its first question.
//! [`TemplateWorker`] renders the templates of configuration files in this way.

mod failure;
mod pipes;
mod run;
mod templates;

pub use failure::WorkerError;
pub use run::{Limits, WorkerOutput, run_worker};
pub use templates::{TemplateRequest, TemplateWorker};
