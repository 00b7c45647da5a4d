//! Machines for tests and measurements, made of Linux namespaces. Each has its own address and processes, and can lose
//! its network or its power. Needs root, and the programs `ip` and `unshare`.
//!
//! - [`Hosts`] is the machines' network: one bridge, with a cable to each host.
//! - [`Machine`] is a host that is switched on; a [`Program`] runs on it.
//! - [`resolver`] looks up the addresses of services, as a client of the cluster does.
//! - [`reserve_port`] keeps a port for a server that starts later, or more than once.
//! - [`S3Server`] is an object store, and [`Ceph`] a cluster for block devices.
//! - [`Pebble`] is an ACME CA.
//! - [`SmallDisk`] is a file system that a test can fill.
//! - [`write_script`] writes programs that tests put in the place of real ones.
//! - [`TestImage`] and [`TestRegistry`] supply containers; [`TestKernel`] and [`write_busybox_root`] supply microVMs.
//! - [`firecracker_main`] stands in for Firecracker where there is no KVM.
//! - [`time`] has a real chrony, and sources of time with known errors; [`gates`] runs a gate schedule in a guest.
//! - [`require`] fails a test that lacks root or a program.
//! - [`cluster`] starts clusters of local processes, and needs no root.

mod busybox;
mod ceph;
pub mod cluster;
mod firecracker;
pub mod gates;
mod guests;
mod hosts;
mod images;
mod loop_disk;
mod machine;
mod pebble;
mod ports;
pub mod require;
pub mod resolver;
mod s3;
mod script;
mod small_disk;
pub mod status;
pub mod time;

pub use ceph::Ceph;
pub use firecracker::firecracker_main;
pub use guests::{TestKernel, write_busybox_root};
pub use hosts::Hosts;
pub use images::{TestImage, TestRegistry};
pub use loop_disk::LoopDisk;
pub use machine::{Machine, Program};
pub use pebble::{Pebble, PebbleOptions};
pub use ports::reserve_port;
pub use s3::S3Server;
pub use script::write_script;
pub use small_disk::SmallDisk;

/// A stand-in for the `eval-config.nix` of NixOS, whose systems and images can be built without nixpkgs.
pub const NIXOS: &str = include_str!("nixos.nix");
