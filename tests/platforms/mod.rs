//! The tier `./test platforms`: clouds, Kubernetes and virtual machines.

mod clouds;
mod kubernetes;
mod vms;
