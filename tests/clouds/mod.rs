//! Machines of every kind, with the real programs. `./test` installs OpenTofu, and `./test platforms` the others.

mod kubernetes;
mod providers;
mod terraform;
mod without_agent;

use crate::common::{output, program};
