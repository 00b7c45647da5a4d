//! A real control plane of Kubernetes for tests and measurements, with simulated nodes or a real kubelet.
//!
//! The programs `etcd`, `kube-apiserver`, `kube-controller-manager` and `kube-scheduler` must be in `PATH`. Every function
//! panics if it fails.

mod client;
mod control_plane;
mod kubelets;

pub use client::ApiClient;
pub use control_plane::ControlPlane;
pub use kubelets::{BROKEN, SimulatedKubelets};
