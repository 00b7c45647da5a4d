//! Provisioning: turns an image or an existing Linux machine into a cluster node.
//!
//! All machines of a pool boot the same image, which has neither a name nor a secret. Each gets those at boot, as its *seed*.
//!
//! | module | runs on | purpose |
//! |---|---|---|
//! | [`image`] | the operator's workstation | the formats of images, and images made of any root file system |
//! | [`seed`] | the operator's workstation | seeds, their forms for cloud-init and systemd, and a server for them |
//! | [`boot`] | each machine | finds the seed, sets the machine up by it, and joins the cluster |
//! | [`local`] | the operator's workstation | virtual machines in QEMU, and their network |
//! | [`install`] | the operator's workstation | installs and upgrades the program on an ordinary Linux, here or by SSH |
//! | [`terraform`] | the operator's workstation | runs OpenTofu or Terraform, and reads its plans |
//! | [`kubernetes`] | the operator's workstation | the CA of a declared Kubernetes cluster, and its nodes |
//!
//! NixOS images are built by `icefield-nix`. This crate knows nothing of Nix, of the servers' state, or of what an agent does.
//!
//! # Terminology
//!
//! - **seed**: what makes a machine with a pool's image one particular node: name, address, host key and join token.
//! - **image**: the file system of a container, whose layers the cluster stores as packages; also the disk that all machines of a pool
//!   boot.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

#[cfg(target_os = "linux")]
pub mod boot;
pub mod image;
pub mod install;
pub mod kubernetes;
#[cfg(target_os = "linux")]
pub mod local;
pub mod seed;
mod system;
pub mod terraform;
