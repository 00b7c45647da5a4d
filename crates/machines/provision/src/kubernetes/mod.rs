//! The operator's side of Kubernetes machines: the CA of a declared control plane, and `kubectl`.

mod ca;
mod kubectl;

pub use self::ca::{BootstrapToken, KubernetesCa};
pub use self::kubectl::Kubectl;
