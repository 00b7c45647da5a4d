//! The terminal side of `icefield dev`. The cluster itself is `icefield-dev-cluster`.

mod alarms;
mod detach;
mod published;
mod scripts;
mod session;
mod token;
mod tracked_apply;

use icefield_agent::Agent;
use icefield_command::environment::variable;
use icefield_nix::NixConfig;

pub(crate) use self::detach::detach;
pub(crate) use self::published::addresses;
pub(crate) use self::session::{Options, run};
pub(crate) use self::token::print_token;
use crate::args::guest::GuestArgs;

/// Returns the drivers that work on this machine.
fn local_drivers(nix: &NixConfig) -> Vec<String> {
    let path = variable("PATH").unwrap_or_default();
    Agent::detect_drivers(&path.to_string_lossy(), nix.clone(), &GuestArgs::from_environment().config())
}
