//! The programs that replicas run, and the settings of their processes.

pub(crate) mod attribute_path;
pub(crate) mod bridge;
pub(crate) mod capability;
pub(crate) mod container;
pub(crate) mod container_options;
pub(crate) mod container_task;
pub(crate) mod image;
pub(crate) mod microvm;
pub(crate) mod mount;
pub(crate) mod nix;
pub(crate) mod nixos;
pub(crate) mod package;
pub(crate) mod process;
pub(crate) mod process_limit;
pub(crate) mod run;
pub(crate) mod store_path;
