//! The tier `./test platforms`: clouds, Kubernetes and virtual machines.

mod backup_capture;
mod clouds;
mod kubernetes;
mod vms;
