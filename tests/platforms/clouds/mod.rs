//! Machines of every kind, with the real programs.

mod kubernetes;
mod providers;
mod without_agent;

use crate::common::output;
