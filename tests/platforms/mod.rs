//! The tier `./test platforms`: clouds, Kubernetes, Nomad and virtual machines.

mod backup_capture;
mod clouds;
mod conformance;
mod kubernetes;
mod nomad;
mod standbys;
mod vms;
