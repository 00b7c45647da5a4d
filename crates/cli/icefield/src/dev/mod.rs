//! A whole cluster on this machine: servers and agents, each its own process, supervised by `icefield dev`.

mod apply_loop;
mod cluster;
mod detach;
mod followed_apply;
mod git;
mod layout;
mod power;
mod process;
mod registry;
mod reserved_port;
mod runnable;
mod sample;
mod secrets;
mod session;
mod slots;
mod stop;
mod token;
mod watched_files;
mod websites;

pub(crate) use detach::detach;
pub(crate) use git::DevGit;
pub(crate) use power::{cut_power, restore_power};
pub(crate) use registry::Registry;
pub(crate) use reserved_port::listen;
pub(crate) use secrets::DevSecrets;
pub(crate) use session::{Options, run};
pub(crate) use stop::stop;
pub(crate) use token::print_token;
pub(crate) use websites::websites;
