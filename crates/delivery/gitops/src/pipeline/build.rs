//! Builds a commit in sandboxes, and imports the untrusted results.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use icefield_api::operations::{GetBuildSecrets, GetCaller};
use icefield_api::{BranchName, BuildSecretsRequest, FilePart, RegistryLoginRequest, SecretStatus};
use icefield_build::packages::publish;
use icefield_build::{BuildSecrets, ImagePins};
use icefield_cache::Packages;
use icefield_client::ClientError;
use icefield_command::CommandError;
use icefield_command::client::{applied_spec, is_dev_cluster};
use icefield_compose::propose::Exposure;
use icefield_datapath::BuildAccess;
use icefield_lang::TeamContext;
use icefield_nix::{Nix, NixConfig};
use icefield_spec::{Dockerfile, Image, ImageReference, Isolation, Name, SecretName, Spec, StackName, StorePath};

use super::worker::{
    BuildJob, BuildResponse, BuildStep, CLOSURES_DIR, EvaluationInput, VARIABLES, runs_programs, units,
};
use super::{Pipeline, open_packages};
use crate::checkout::Checkout;
use crate::{Sandbox, SandboxSettings};

/// The size limit of a spec returned by a sandbox, in bytes of JSON.
const MAX_SPEC_SIZE: u64 = 32 << 20;

pub(super) const BUILD_FAILED: &str = "the build failed";

/// The stack to deploy a commit as, and the inputs of its evaluation.
pub(super) struct Commit<'a> {
    /// The stack; `None` for the fleet's.
    pub(super) stack: Option<&'a StackName>,
    pub(super) branch: &'a BranchName,
    /// The stack's directory in the repository; empty for the root.
    pub(super) directory: &'a str,
    pub(super) variables: &'a BTreeMap<String, String>,
    /// True to update the images to what their tags point to.
    pub(super) pull: bool,
}

impl Pipeline<'_> {
    /// Builds the spec of a commit. Stores its packages in the session directory, and publishes its closures for nodes.
    pub(super) fn build(
        &self,
        commit: &Commit<'_>,
        checkout: &mut Checkout<'_>,
        is_dry_run: bool,
    ) -> Result<Spec, CommandError> {
        let session = self.session;
        let applied = match commit.stack {
            Some(_) => Some(session.wait(applied_spec(self.client))?),
            None => session.wait(self.client.spec())?,
        };
        let policy = applied.as_ref().map(Spec::push_policy).unwrap_or_default();
        let pins = match &applied {
            Some(applied) if !commit.pull => ImagePins::of(applied, commit.stack),
            _ => ImagePins::update(),
        };
        let team = commit
            .stack
            .zip(applied)
            .map(|(name, applied)| TeamContext::new(name, applied).map(Box::new))
            .transpose()?;
        let step = BuildStep::ListSharedPaths { team: team.clone(), variables: commit.variables.clone() };
        let mut job = BuildJob { directory: commit.directory.to_owned(), policy, step };
        self.check_out(checkout, &job)?;
        let namespace = team.as_ref().map(|team| team.namespace.clone());
        let quota = team.as_ref().and_then(|team| team.quota().cloned()).unwrap_or_default();
        job.step = BuildStep::Evaluate(EvaluationInput {
            team,
            secrets: self.secret_names(namespace.as_ref())?,
            branch: commit.branch.clone(),
            variables: commit.variables.clone(),
            exposure: self.exposure()?,
        });
        let mut scratch = session.new_path("scratch");
        let mut response = self.run(&job, checkout, &session.new_path("work"), &scratch)?;
        if response.packages.is_none() {
            let logins = required_logins(&mut response.spec).into_iter().map(|request| {
                let login = session.wait(self.client.registry_login(&request))?;
                Ok::<_, CommandError>((request, login))
            });
            let logins = logins.collect::<Result<_, _>>()?;
            let systems = session.wait(icefield_build::reported_systems(self.client))?;
            let namespaces = match namespace {
                Some(own) => BTreeSet::from([Some(own)]),
                None => units(&mut response.spec).map(|(namespace, _)| namespace.cloned()).collect(),
            };
            let secrets = self.build_secrets(namespaces, &response.secrets)?;
            let stack = commit.stack.map(ToString::to_string).unwrap_or_default();
            let is_untrusted = quota.isolation == Isolation::Vm && runs_programs(&response.spec);
            job.step = BuildStep::Build { spec: Box::new(response.spec), logins, systems, pins, secrets, stack };
            let team = commit.stack.map(StackName::team);
            if let BuildAccess::Team { .. } = checkout.fetcher.access {
                job.policy.build_memory = job.policy.build_memory.min(quota.memory.unwrap_or(job.policy.build_memory));
            }
            scratch = session.new_path("scratch");
            response = match team {
                Some(team) if is_untrusted => self.build_remotely(team, job, checkout, &scratch)?,
                _ => {
                    let waiting = || (self.notify)("… waiting for other builds on this server");
                    let _locks = session.directories.lock_builder(team, &session.stop, waiting)?;
                    self.run(&job, checkout, &session.directories.builds(team)?, &scratch)?
                }
            };
        }
        let BuildResponse { spec, packages, .. } = response;
        // This drops all bases, because their systems would be imported without verification.
        let spec = if commit.stack.is_some() { spec.into_workloads() } else { spec };
        // Otherwise the name of another team's package or closure would be enough to run it, and so to read it.
        let received: BTreeSet<StorePath> = packages.into_iter().flatten().map(|(path, _)| path).collect();
        if let Some(foreign) = spec.packages().into_iter().find(|path| !received.contains(path)) {
            return Err(CommandError::new(format!("package {} was not built from this commit", foreign.short())));
        }
        if !is_dry_run {
            self.import_closures(&spec, &scratch.join(CLOSURES_DIR))?;
        }
        Ok(spec)
    }

    fn secret_names(&self, namespace: Option<&Name>) -> Result<BTreeSet<SecretName>, CommandError> {
        let all = self.session.wait(self.client.secrets())?.secrets.into_iter();
        Ok(all.filter(|secret| secret.namespace.as_ref() == namespace).map(|secret| secret.name).collect())
    }

    /// Returns the values of the `mounted` secrets in `namespaces`.
    fn build_secrets(
        &self,
        namespaces: BTreeSet<Option<Name>>,
        mounted: &BTreeSet<SecretName>,
    ) -> Result<BuildSecrets, CommandError> {
        let mut secrets = BuildSecrets::new();
        for namespace in namespaces.into_iter().filter(|_| !mounted.is_empty()) {
            secrets.extend(self.session.wait(self.secrets(namespace, |SecretStatus { name, .. }| {
                mounted.contains(name) || name.is_variable() && mounted.contains(Dockerfile::ENV_SECRET)
            }))?);
        }
        Ok(secrets)
    }

    /// Returns the values of those secrets of `namespace` that are `wanted`.
    pub(super) async fn secrets(
        &self,
        namespace: Option<Name>,
        wanted: impl Fn(&SecretStatus) -> bool,
    ) -> Result<BuildSecrets, ClientError> {
        let all = self.client.secrets().await?.secrets.into_iter();
        let names: BTreeSet<_> =
            all.filter(|secret| secret.namespace == namespace && wanted(secret)).map(|secret| secret.name).collect();
        if names.is_empty() {
            return Ok(BuildSecrets::new());
        }
        Ok(self.client.call(GetBuildSecrets, [], &BuildSecretsRequest { namespace, names }).await?.values)
    }

    /// Checks out the directory of `job`, and the other paths that it lists.
    fn check_out(&self, checkout: &mut Checkout<'_>, job: &BuildJob) -> Result<(), CommandError> {
        const MAX_EVALUATIONS: usize = 32;
        const MAX_LIST_SIZE: u64 = 256 << 10;
        checkout.add(&[PathBuf::from(&job.directory)])?;
        let directory = checkout.root().join(&job.directory);
        if !directory.is_dir() {
            return Err(CommandError::new(format!("the commit has no directory {}", job.directory)));
        }
        if directory == checkout.root() {
            return Ok(());
        }
        // A shared file can name further ones, which shows only once it is there.
        for _ in 0..MAX_EVALUATIONS {
            let work = self.session.new_path("work");
            let scratch = self.session.new_path("scratch");
            let paths: Vec<PathBuf> = self.run_worker(job, checkout, &work, &scratch, |output| {
                Ok(serde_json::from_reader(BufReader::new(output.take(MAX_LIST_SIZE)))?)
            })?;
            if !checkout.add(&paths)? {
                return Ok(());
            }
        }
        Err(CommandError::new(format!(
            "files outside {} are nested more than {MAX_EVALUATIONS} loads deep",
            job.directory
        )))
    }

    /// Returns the way in which clients of this cluster reach an application without a config file.
    fn exposure(&self) -> Result<Exposure, CommandError> {
        let has_domain = self.session.wait(self.client.routes())?.domain.is_some();
        Ok(if has_domain { Exposure::Route } else { Exposure::NodePort })
    }

    fn run(
        &self,
        job: &BuildJob,
        checkout: &Checkout<'_>,
        work: &Path,
        scratch: &Path,
    ) -> Result<BuildResponse, CommandError> {
        let packages = open_packages(&self.session.packages())?;
        self.run_worker(job, checkout, work, scratch, |output| {
            receive(&mut BufReader::new(output.take(job.policy.build_disk.get())), &packages)
        })
    }

    /// Runs a job in a sandbox. `read` parses its response.
    fn run_worker<T: Send>(
        &self,
        job: &BuildJob,
        checkout: &Checkout<'_>,
        work: &Path,
        scratch: &Path,
        read: impl FnOnce(&mut dyn Read) -> io::Result<T> + Send,
    ) -> Result<T, CommandError> {
        let (build, readable) = self.build_settings.build.in_sandbox();
        let is_online = matches!(job.step, BuildStep::Build { .. });
        let sandbox = Sandbox {
            settings: &worker_settings(&self.build_settings.sandbox, readable),
            policy: &job.policy,
            access: is_online.then_some(checkout.fetcher.access),
            source: checkout.root(),
            work,
            scratch,
            stop: &self.session.stop,
        };
        let input = serde_json::to_vec(job).map_err(io::Error::other)?;
        let outcome = sandbox.run(&worker_command(build.arguments()), &input, self.notify, read)?;
        worker_result(outcome, if is_online { BUILD_FAILED } else { "cannot evaluate the config" })
    }

    /// Verifies the closures that a sandbox exported to `from`, and publishes them for nodes.
    fn import_closures(&self, spec: &Spec, from: &Path) -> Result<(), CommandError> {
        let closures = spec.units().filter_map(|(_, unit)| unit.run.closures());
        let services: Vec<StorePath> = closures.flat_map(|closures| closures.values().cloned()).collect();
        let was_built = |path: &StorePath| from.join(format!("{}.narinfo", &path.base_name()[..32])).exists();
        let systems: Vec<StorePath> =
            spec.bases.values().filter_map(|base| base.system.clone()).filter(was_built).collect();
        let paths = [&*services, &*systems].concat();
        if paths.is_empty() {
            return Ok(());
        }
        if !systems.is_empty() && !self.session.wait(self.client.call(GetCaller, [], &()))?.namespaces.is_empty() {
            return Err(CommandError::new("only a cluster-wide deployer can deploy NixOS systems"));
        }
        let build = &self.build_settings.build;
        let own = build.nix.clone();
        let directory = self.session.new_path("store").display().to_string();
        let store = format!(
            "local?store={}&real={directory}/store&state={directory}/state&log={directory}/log",
            own.store_directory()
        );
        let failed = |error| CommandError::caused_by("cannot import the build outputs", &error);
        let nix = Nix::find(NixConfig { store: Some(store), ..own.clone() }).map_err(failed)?;
        if !services.is_empty() {
            nix.import(&services, from).map_err(failed)?;
        }
        if !systems.is_empty() {
            nix.import_unchecked(&systems, from).map_err(failed)?;
        }
        build.key.iter().try_for_each(|key| nix.sign(&paths, key)).map_err(failed)?;
        match &build.cache {
            Some(cache) => nix.copy_to(&paths, cache).map_err(failed),
            None if is_dev_cluster(self.client) => {
                nix.copy_to(&paths, own.store.as_deref().unwrap_or("auto")).map_err(failed)
            }
            None => self.session.wait(publish(
                self.client,
                (&nix, &open_packages(&self.session.packages())?),
                spec,
                self.notify,
            )),
        }
    }
}

/// Returns the settings of a worker's sandbox, which also sees the files `readable`.
pub(super) fn worker_settings(of_machine: &SandboxSettings, readable: Vec<PathBuf>) -> SandboxSettings {
    let mut settings = of_machine.clone();
    settings.readable.extend(readable);
    settings.variables.extend(VARIABLES.map(|(name, value)| (name.into(), value.into())));
    settings
}

pub(super) fn worker_command(build_arguments: Vec<OsString>) -> Vec<OsString> {
    [[Sandbox::PROGRAM, "git", "build"].map(Into::into).into(), build_arguments].concat()
}

/// Combines a worker's parsed response with whether it has succeeded. `failure` is the error for a worker that has explained its own.
pub(super) fn worker_result<T>(outcome: (io::Result<T>, bool), failure: &str) -> Result<T, CommandError> {
    match outcome {
        (Ok(response), true) => Ok(response),
        // The worker also exits with an error if its response is not fully read.
        (Err(error), _) if error.kind() != io::ErrorKind::UnexpectedEof => {
            Err(CommandError::caused_by("invalid build result", &error))
        }
        _ => Err(CommandError::new(failure)),
    }
}

/// Returns the registry credentials that a spec's images need.
fn required_logins(spec: &mut Spec) -> Vec<RegistryLoginRequest> {
    let mut wanted = Vec::new();
    for (namespace, unit) in units(spec) {
        for container in unit.run.containers() {
            let Some(secret) = &container.credentials else { continue };
            let Image::Registry(name) = &container.image else { continue };
            let Ok(ImageReference { registry, .. }) = name.parse() else { continue };
            let request = RegistryLoginRequest { secret: secret.clone(), namespace: namespace.cloned(), registry };
            if !wanted.contains(&request) {
                wanted.push(request);
            }
        }
    }
    wanted
}

/// Reads a worker's response, and stores its packages. Each is verified against its content hash.
pub(super) fn receive(output: &mut impl BufRead, packages: &Packages) -> io::Result<BuildResponse> {
    let mut line = String::new();
    if output.by_ref().take(MAX_SPEC_SIZE).read_line(&mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let response: BuildResponse = serde_json::from_str(&line).map_err(io::Error::other)?;
    let mut part = vec![0; FilePart::MAX_BYTES];
    for (path, size) in response.packages.iter().flatten() {
        let name = path.base_name().parse().map_err(io::Error::other)?;
        for at in (0..*size).step_by(part.len()) {
            let part = &mut part[..(size - at).min(FilePart::MAX_BYTES as u64) as usize];
            output.read_exact(part)?;
            packages.receive(&name, *size, at, part).map_err(io::Error::other)?;
        }
        if packages.open_nar(&name)?.is_none() {
            return Err(io::Error::other(format!("the package {} is incomplete", path.short())));
        }
    }
    Ok(response)
}
