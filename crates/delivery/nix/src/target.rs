use std::collections::BTreeSet;
use std::path::PathBuf;

use icefield_spec::{Base, Image, Machine, Name, NixModule, NixSource, Revision, Run, ServiceName, Spec, Unit};
use serde::{Deserialize, Serialize};

use crate::evaluation::Evaluation;
use crate::expression::{FLAKE, Files, Writer};
use crate::inputs::{Inputs, relative_path};
use crate::scope::Scope;
use crate::source::{Copies, referenced_files};
use crate::{Built, LockFile, Nix, NixError};

/// The kinds of targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The NixOS system of a base.
    Base,
    /// The build target belongs to a service.
    Service,
    /// The build target belongs to a job.
    Job,
    /// The image of a pool.
    Image,
}

impl Kind {
    /// Returns the display name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Base => "base",
            Self::Service => "service",
            Self::Job => "job",
            Self::Image => "image",
        }
    }
}

/// A build target, built once for all nodes of a system type.
#[derive(Debug, Clone)]
pub struct Target {
    /// The kind of the target.
    pub kind: Kind,
    /// The target's name.
    pub name: ServiceName,
    /// The Nix system type that it is built for: `x86_64-linux`.
    pub system: String,
    /// The hash of all inputs.
    pub key: Revision,
    /// The reason why the result is not cached, if there is one.
    pub uncacheable: Option<String>,
    /// The path of its GC root, relative to the roots directory.
    pub(crate) root: String,
    pub(crate) files: Files,
    /// The files that its modules refer to.
    pub(crate) copies: Copies,
    /// The access policy for its evaluation.
    pub(crate) evaluation: Evaluation,
}

impl Target {
    /// Returns a description of the target: `service web (x86_64-linux)`.
    pub fn title(&self) -> String {
        title(self.kind, self.name.as_str(), &self.system)
    }
}

fn title(kind: Kind, name: &str, system: &str) -> String {
    format!("{} {name} ({system})", kind.name())
}

/// Everything that must be built for a spec.
#[derive(Debug, Default)]
pub struct Targets {
    /// The targets, without duplicates.
    pub targets: Vec<Target>,
    /// The input files and directories. After a change of one of them, the targets must be determined again.
    pub watched: BTreeSet<PathBuf>,
    /// The revisions of the remote flakes that they use.
    pub lock: LockFile,
}

/// True if anything of `spec` must be built, so that Nix is needed.
pub fn is_needed(spec: &Spec, bases: bool) -> bool {
    let systems = spec.systems();
    let lacks =
        |unit: &Unit, rules| unit.run.closures().is_some() && missing(unit, &systems.of(rules)).next().is_some();
    bases && spec.machines().filter_map(|machine| spec.bases.get(machine.base.as_ref()?)).any(Base::needs_build)
        || spec.services.values().any(|service| lacks(&service.unit, &service.rules))
        || spec.jobs.values().any(|job| lacks(&job.unit, &job.rules))
}

/// Returns the targets of `spec`: each base, and each service and job that has not been built yet, for every system
/// type of the nodes that may run it.
///
/// # Errors
/// Fails if a remote flake cannot be found, or if something cannot be written as a Nix expression.
pub fn targets(spec: &Spec, scope: &Scope, nix: &Nix) -> Result<Targets, NixError> {
    collect(scope, nix, |collector| {
        for (name, base) in spec.bases.iter().filter(|(_, base)| scope.bases && base.needs_build()) {
            collector.base(spec, name, base)?;
        }
        let systems = spec.systems();
        for (name, service) in &spec.services {
            collector.unit(Kind::Service, name, &service.unit, &systems.of(&service.rules))?;
        }
        for (name, job) in &spec.jobs {
            collector.unit(Kind::Job, name, &job.unit, &systems.of(&job.rules))?;
        }
        Ok(())
    })
}

/// A request to build a pool's NixOS image.
#[derive(Debug, Clone, Copy)]
pub struct ImageRequest<'a> {
    /// The image's name, made of the pool and the format: `web-qcow2`.
    pub name: &'a ServiceName,
    /// The pool's base, with its name.
    pub base: (&'a Name, &'a Base),
    /// The Nix system type of the pool.
    pub system: &'a str,
    /// One of [`Base::IMAGE_FORMATS`].
    pub format: &'a str,
    /// The disk image's file name in the result; `None` for netboot.
    pub disk: Option<&'a str>,
}

/// Returns the one target of a pool's image, however many machines the pool has.
///
/// # Errors
/// As [`targets`].
pub fn image_target(spec: &Spec, request: &ImageRequest<'_>, scope: &Scope, nix: &Nix) -> Result<Targets, NixError> {
    collect(scope, nix, |collector| {
        let what = title(Kind::Image, request.name.as_str(), request.system);
        let files = collector.writer.image(spec, &what, request)?;
        let (name, base) = request.base;
        let mut inputs = Inputs::default();
        let copies = collector.modules(&what, &base.modules, &format!("bases/{name}"), &mut inputs)?;
        collector.add(Kind::Image, request.name, request.system, (files, copies), inputs);
        Ok(())
    })
}

fn collect(
    scope: &Scope,
    nix: &Nix,
    add: impl FnOnce(&mut Collector<'_, '_>) -> Result<(), NixError>,
) -> Result<Targets, NixError> {
    let mut all = Targets::default();
    let project = Revision::of(&(scope.directory.to_string_lossy(), &nix.config().store)).short();
    let mut collector = Collector {
        writer: Writer::new(scope, nix),
        nix_version: nix.version_text(),
        project: &project,
        all: &mut all,
    };
    add(&mut collector)?;
    all.lock = collector.writer.locked;
    Ok(all)
}

/// Writes the store paths of built services, jobs and bases into `spec`.
pub fn substitute_outputs(spec: &mut Spec, built: &[Built]) {
    for result in built {
        let unit = match result.kind {
            Kind::Base => {
                if let Some(base) = spec.bases.get_mut(result.name.as_str()) {
                    base.system = Some(result.path.clone());
                }
                None
            }
            Kind::Image => None,
            Kind::Service => spec.services.get_mut(&result.name).map(|service| &mut service.unit),
            Kind::Job => spec.jobs.get_mut(&result.name).map(|job| &mut job.unit),
        };
        if let Some(closures) = unit.and_then(|unit| unit.run.closures_mut()) {
            closures.insert(result.system.clone(), result.path.clone());
        }
    }
}

struct Collector<'a, 'w> {
    writer: Writer<'w>,
    nix_version: &'a str,
    project: &'a str,
    all: &'a mut Targets,
}

impl Collector<'_, '_> {
    /// Adds the files that `modules` reference to the inputs, and returns those to copy into `destination`.
    fn modules(
        &self,
        what: &str,
        modules: &[NixModule],
        destination: &str,
        inputs: &mut Inputs,
    ) -> Result<Copies, NixError> {
        let scope = self.writer.scope;
        for module in modules {
            match module.path {
                Some(_) => inputs.module(module, &scope.directory, scope.search_path.as_deref()),
                None => self.text(what, &module.text, inputs)?,
            }
        }
        referenced_files(&scope.directory, modules, destination)
    }

    fn base(&mut self, spec: &Spec, name: &Name, base: &Base) -> Result<(), NixError> {
        let systems = Vec::from_iter(systems(spec.machines().filter(|machine| machine.base.as_ref() == Some(name))));
        let system = match &*systems {
            [] => return Ok(()),
            [system] => system,
            _ => {
                let reason = format!("its nodes are {}; declare a base for each", systems.join(" and "));
                return Err(NixError::InvalidSpec { what: format!("base {name}"), reason });
            }
        };
        let what = title(Kind::Base, name.as_str(), system);
        let files = self.writer.base(spec, &what, system, (name, base))?;
        let mut inputs = Inputs::default();
        let copies = self.modules(&what, &base.modules, &format!("bases/{name}"), &mut inputs)?;
        self.add(Kind::Base, &name.into(), system, (files, copies), inputs);
        Ok(())
    }

    fn unit(
        &mut self,
        kind: Kind,
        name: &ServiceName,
        unit: &Unit,
        systems: &BTreeSet<String>,
    ) -> Result<(), NixError> {
        for system in missing(unit, systems) {
            // What is built does not depend on the namespace, so that its revision does not either.
            let what = title(kind, name.name(), system);
            let mut inputs = Inputs::default();
            let files = match &unit.run {
                Run::Nix { package, command, .. } => {
                    self.source(&what, package, &mut inputs)?;
                    self.writer.program(name.name(), &what, system, package, command)?
                }
                Run::Nixos(container) => self.writer.container(&what, system, container)?,
                Run::Container(container) => {
                    let Image::Nix { nix } = &container.image else { continue };
                    self.source(&what, nix, &mut inputs)?;
                    let command = [container.entrypoint.as_deref().unwrap_or_default(), &container.command].concat();
                    self.writer.program(name.name(), &what, system, nix, &command)?
                }
                Run::Microvm(machine) => self.writer.guest(&what, system, machine)?,
                Run::Exec { .. } | Run::Package { .. } | Run::Gateway {} | Run::Mesh {} => {
                    continue;
                }
            };
            let copies = self.modules(&what, unit.run.modules(), Writer::MODULES, &mut inputs)?;
            self.add(kind, name, system, (files, copies), inputs);
        }
        Ok(())
    }

    /// Adds the source that a program is built from to the inputs.
    fn source(&self, what: &str, source: &NixSource, inputs: &mut Inputs) -> Result<(), NixError> {
        let search_path = self.writer.scope.search_path.as_deref();
        match source {
            NixSource::File(file) => {
                let path = self.writer.scope.directory.join(&file.file);
                std::fs::metadata(&path).map_err(NixError::file("read", &path))?;
                inputs.nix_file(&path, search_path);
                Ok(())
            }
            NixSource::Text(text) => self.text(what, &text.text, inputs),
            // The writer tracks these inputs.
            NixSource::Reference(_) => Ok(()),
        }
    }

    /// Adds an inline expression to the inputs.
    fn text(&self, what: &str, text: &str, inputs: &mut Inputs) -> Result<(), NixError> {
        if let Some(path) = relative_path(text) {
            let reason = format!(
                "{path} is relative, but an inline expression has no base directory; use a file, or an absolute path"
            );
            return Err(NixError::InvalidSpec { what: what.to_owned(), reason });
        }
        inputs.text(text, self.writer.scope.search_path.as_deref());
        Ok(())
    }

    fn add(
        &mut self,
        kind: Kind,
        name: &ServiceName,
        system: &str,
        (files, copies): (Files, Copies),
        mut inputs: Inputs,
    ) {
        for source in std::mem::take(&mut self.writer.sources) {
            inputs.path(&source, self.writer.scope.search_path.as_deref());
        }
        let copied: Vec<_> = copies.keys().map(|path| path.to_string_lossy()).collect();
        let store = self.writer.nix.config().store_directory();
        let key = Revision::of(&(self.nix_version, store, system, &files, copied, &inputs.hashes));
        let evaluation = Evaluation::new(self.writer.scope, files.contains_key(FLAKE));
        self.all.watched.extend(inputs.watched);
        self.all.targets.push(Target {
            kind,
            name: name.clone(),
            system: system.to_owned(),
            key,
            uncacheable: inputs.uncacheable,
            root: format!("{}/{}-{}-{system}", self.project, kind.name(), name.file_name()),
            files,
            copies,
            evaluation,
        });
    }
}

/// Returns those of `systems` that `unit` has not been built for.
fn missing<'a>(unit: &'a Unit, systems: &'a BTreeSet<String>) -> impl Iterator<Item = &'a String> {
    let closures = unit.run.closures();
    systems.iter().filter(move |system| closures.is_some_and(|closures| !closures.contains_key(*system)))
}

fn systems<'a>(machines: impl Iterator<Item = &'a Machine>) -> BTreeSet<String> {
    machines.map(|machine| machine.system.clone()).collect()
}
