//! The runs of replicas: preparing, starting, watching, adopting and killing them.

mod adopt;
pub(crate) mod archived_logs;
mod kill;
mod launcher;
mod past_attempts;
mod paths;
mod ports;
mod run;
mod supervisor;
mod teams;
mod watch;

pub(crate) use adopt::{Adopted, adopt};
pub use kill::kill_all;
pub(crate) use launcher::{Launcher, RunParameters};
pub(crate) use ports::{listening_addresses, used_addresses, used_ports_from};
pub(crate) use run::{Run, RunEvent, Startup, TaggedRunEvent};
pub(crate) use supervisor::{await_ready, launch, wait_for_exit};
pub(crate) use teams::Teams;
pub(crate) use watch::RunWatch;
