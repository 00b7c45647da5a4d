use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use icefield_build::{BuildOptions, ImagePins, Scope, reported_systems};
use icefield_command::CommandError;
use icefield_nix::{NixConfig, is_needed, substitute_outputs, targets};
use icefield_spec::{Millis, Spec, StackName};

use super::builders::BuildersArgs;
use crate::args::ClusterArgs;
use crate::build_view::BuildView;
use crate::connect;
use crate::contexts::Contexts;

/// The options for Nix builds and container images.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Building")]
pub(crate) struct BuildArgs {
    #[command(flatten)]
    pub(crate) nix: NixArgs,
    /// The nixpkgs to use if the file names none: a path or a flake reference [default: the input `nixpkgs` of the flake beside the
    /// file, or else nixos-26.05]
    #[arg(long, env = "ICEFIELD_NIXPKGS", value_name = "REFERENCE")]
    nixpkgs: Option<String>,
    /// The icefield binary to put into systems and images, instead of the running one. It must run on the target machines; ./dist builds a
    /// static one
    #[arg(long, env = "ICEFIELD_PROGRAM", value_name = "FILE")]
    program: Option<PathBuf>,
    /// A remote builder, in the syntax of `nix --builders` (ssh-ng://node-1); may be repeated
    #[arg(long, value_name = "MACHINE")]
    builder: Vec<String>,
    /// Copy the results to this store instead of the cluster's own cache (https://…, file://…, ssh-ng://…)
    #[arg(long, env = "ICEFIELD_CACHE", value_name = "URL")]
    pub(crate) cache: Option<String>,
    /// Sign the results with the secret key in this file (see `nix key generate-secret`)
    #[arg(long, env = "ICEFIELD_CACHE_KEY", value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Let Nix expressions read everything that you can read, including the environment, and not only the file's directory; use it
    /// only for files that you trust
    #[arg(long)]
    impure: bool,
    /// The timeout for each build
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub(crate) build_timeout: Millis,
    /// Show the full output of Nix and of the builds
    #[arg(long)]
    pub(crate) logs: bool,
    /// Update images to what their tags point to now. Otherwise, the cluster keeps those that it runs
    #[arg(long)]
    pull: bool,
    /// Pull public images through this registry mirror
    #[arg(long, env = "ICEFIELD_REGISTRY_MIRROR", value_name = "URL")]
    registry_mirror: Option<String>,
}

/// The options that select the Nix executable and store.
#[derive(Debug, Clone, Args)]
pub(crate) struct NixArgs {
    /// The Nix executable
    #[arg(long, env = "ICEFIELD_NIX", value_name = "PROGRAM", default_value = "nix")]
    nix: OsString,
    /// An alternative Nix store, in the syntax of `nix --store`
    #[arg(long, env = "ICEFIELD_NIX_STORE", value_name = "URL")]
    nix_store: Option<String>,
}

impl NixArgs {
    /// Returns the configuration for `icefield_nix`.
    pub(crate) fn config(&self) -> NixConfig {
        NixConfig { program: self.nix.clone(), store: self.nix_store.clone() }
    }
}

impl BuildArgs {
    /// Returns the options for a build that needs no cluster.
    pub(crate) fn options(&self) -> BuildOptions {
        let Self { nix, nixpkgs, program, builder, cache, key, impure, build_timeout, logs, pull, registry_mirror } =
            self.clone();
        BuildOptions {
            nixpkgs,
            program,
            is_client: !cfg!(feature = "linux"),
            builder,
            cache,
            key,
            impure,
            logs,
            registry_mirror,
            pins: if pull { ImagePins::update() } else { ImagePins::default() },
            private_files: Contexts::path().into_iter().collect(),
            ..BuildOptions::new(nix.config(), build_timeout)
        }
    }

    /// Returns these options with the selected nodes of the cluster as further builders.
    pub(crate) fn on(&self, builders: &BuildersArgs, cluster: &ClusterArgs) -> Result<BuildOptions, CommandError> {
        let mut all = BuildOptions { cluster: Some(Arc::new(cluster.clone())), ..self.options() };
        all.builder.extend(builders.find(cluster, self.nix.config().store_directory())?);
        Ok(all)
    }

    /// Like [`Self::on`], for the architectures that the cluster's nodes have and with the images that `stack` runs, if `spec` has anything to build for them.
    pub(crate) fn for_nodes(
        &self,
        builders: &BuildersArgs,
        cluster: &ClusterArgs,
        (spec, stack): (&Spec, Option<&StackName>),
    ) -> Result<BuildOptions, CommandError> {
        let mut all = self.on(builders, cluster)?;
        if !spec.bases.is_empty()
            || spec.units().any(|(_, unit)| unit.run.closures().is_some() || unit.run.is_sandboxed())
        {
            let (client, runtime) = (connect::require(cluster)?, connect::runtime()?);
            all.systems = runtime.block_on(reported_systems(&client))?;
            if !self.pull
                && let Some(applied) = runtime.block_on(client.spec())?
            {
                all.pins = ImagePins::of(&applied, stack);
            }
        }
        Ok(all)
    }
}

/// Builds the services of a spec that is about to be shown or applied.
pub(crate) fn build_services(spec: &mut Spec, directory: &Path, build: &BuildOptions) -> Result<(), CommandError> {
    let view = BuildView::new(build.logs);
    let scope = Scope { directory, bases: false };
    build.build(spec, &scope, &view)?;
    Ok(())
}

/// Builds only the Nix closures of a spec's services.
pub(crate) fn build_closures(spec: &mut Spec, directory: &Path, build: &BuildOptions) -> Result<(), CommandError> {
    if is_needed(spec, false) {
        let scope = Scope { directory, bases: false };
        let builds = build.with_nix(&scope, &BuildView::new(build.logs), |scope, nix| targets(spec, scope, nix))?;
        substitute_outputs(spec, &builds.built);
    }
    Ok(())
}
