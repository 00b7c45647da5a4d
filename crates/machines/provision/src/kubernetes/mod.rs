//! The operator's side of Kubernetes machines: the CA of a declared control plane, and `kubectl`.

mod authority;
mod kubectl;

pub use self::authority::{BootstrapToken, KubernetesCa};
pub use self::kubectl::Kubectl;
