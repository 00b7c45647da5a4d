//! `compile --target kubernetes`.

use icefield::CommandError;
use icefield::platform::{CompileTask, IstioChoice, KubernetesArgs};
use icefield_platforms::command::{LoadedSpec, report, warn};
use icefield_spec::Name;

use crate::manifests::rollout::Policy;
use crate::manifests::{IstioMode, Options, SecretKind, Version, compile};

pub(super) fn run(task: &CompileTask<'_>) -> Result<(), CommandError> {
    let version = task
        .kubernetes_version
        .parse()
        .map_err(|error| CommandError::caused_by("invalid --kubernetes-version", &error))?;
    let loaded = LoadedSpec::load(&task.source)?;
    let manifests = compile(&loaded.spec, &options(task.kubernetes, &loaded, version, task.namespace))?;
    report(&manifests.differences);
    for ((namespace, name), kind) in &manifests.secrets {
        let form = match kind {
            SecretKind::Value => "with the key \"value\"",
            SecretKind::RegistryLogin => "of type docker-registry",
            SecretKind::Certificate => "of type tls",
        };
        warn(&format!("secret(): you must create the Secret {namespace}/{name}, {form}"));
    }
    if manifests.rollouts.values().any(Policy::needs_controller) {
        warn("after, canary(), blue_green(), rollback: only enforced by `icefield apply --on kubernetes`");
    }
    task.write(manifests.files())
}

/// Returns the options for compiling `loaded`.
pub(super) fn options(
    arguments: &KubernetesArgs,
    loaded: &LoadedSpec,
    version: Version,
    namespace: Option<&Name>,
) -> Options {
    let istio = match arguments.istio {
        Some(IstioChoice::Sidecar) => Some(IstioMode::Sidecar),
        Some(IstioChoice::Ambient) => Some(IstioMode::Ambient),
        Some(IstioChoice::Off) | None => None,
    };
    let defaults = Options::new(version, namespace.unwrap_or(&loaded.spec.cluster).clone());
    let gateway_class =
        arguments.gateway_class.clone().or(istio.map(|_| "istio".into())).unwrap_or(defaults.gateway_class);
    Options {
        istio,
        gateway_class,
        base_image: arguments.base_image.clone(),
        packages: loaded.packages.clone(),
        ..defaults
    }
}
