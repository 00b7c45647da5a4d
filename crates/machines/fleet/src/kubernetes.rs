//! Seeds for Kubernetes machines, and the local infrastructure state directory.

use std::path::{Path, PathBuf};

use icefield_command::environment::user_state_dir;
use icefield_command::local_secret::local_secret;
use icefield_command::{CommandError, Reporter};
use icefield_infra::{KubernetesPool, KubernetesRole};
use icefield_provision::kubernetes::{BootstrapToken, Kubectl, KubernetesCa};
use icefield_provision::seed::{ControlPlaneSeed, KubernetesSeed, Seed};
use icefield_spec::Name;

/// Returns the directory with Terraform's states and the CA of Kubernetes. It is not beside the file, where a commit, a package or
/// `git clean` would take it.
pub fn infrastructure_directory(cluster: &Name) -> Result<PathBuf, CommandError> {
    Ok(std::path::absolute(user_state_dir()?.join("infrastructure").join(cluster.as_str()))?)
}

/// Generates the seeds of one Kubernetes pool.
pub struct KubernetesSeeder {
    endpoint: String,
    token: String,
    common: KubernetesSeed,
}

impl KubernetesSeeder {
    /// Loads the bootstrap token and the CA. For a control plane's first seed, generates both in `directory`.
    pub fn new(
        directory: &Path,
        name: &Name,
        pool: &KubernetesPool,
        reporter: &dyn Reporter,
    ) -> Result<Self, CommandError> {
        let directory = directory.join("kubernetes");
        let (token, ca_hash, control_plane) = match &pool.role {
            KubernetesRole::Worker { credentials: Some(given), .. } => {
                let token = local_secret(&given.token)?;
                if !BootstrapToken::is_valid(&token) {
                    return Err(CommandError::new(format!("the secret {} is not a bootstrap token", given.token))
                        .hint("`kubeadm token create` prints a bootstrap token, like abcdef.0123456789abcdef"));
                }
                (token, given.ca_hash.clone(), None)
            }
            KubernetesRole::Worker { endpoint, credentials: None } => {
                let authority = KubernetesCa::read(&directory)?.ok_or_else(|| {
                    CommandError::new(format!("{} does not contain the control plane's CA", directory.display())).hint(
                        "create the control plane's seed first; if it was created on another computer, copy that directory",
                    )
                })?;
                let kubectl = Kubectl { kubeconfig: authority.write_kubeconfig(endpoint)? };
                (authority.token(Some(&kubectl))?.text, authority.hash()?, None)
            }
            KubernetesRole::ControlPlane(plane) => {
                let authority = KubernetesCa::read(&directory)?.map_or_else(|| KubernetesCa::create(&directory), Ok)?;
                let kubeconfig = authority.write_kubeconfig(&plane.endpoint)?;
                reporter.info(&format!("for kubectl: export KUBECONFIG={}", kubeconfig.display()));
                let token = authority.token(None)?.text;
                let hash = authority.hash()?;
                let KubernetesCa { certificate, key, .. } = authority;
                let pods = plane.pods.clone();
                let services = plane.services.clone();
                (token, hash, Some(ControlPlaneSeed { pods, services, certificate, key }))
            }
        };
        let mut labels = pool.labels.clone();
        labels.insert("pool".into(), name.to_string());
        let common = KubernetesSeed { ca_hash, labels, taints: pool.taints.clone(), control_plane };
        Ok(Self { endpoint: pool.endpoint().to_string(), token, common })
    }

    /// Creates the seed of one machine.
    pub fn seed(&self, node: Name) -> Result<Seed, CommandError> {
        Ok(Seed::for_kubernetes(node, &self.endpoint, self.token.clone(), self.common.clone())?)
    }
}
