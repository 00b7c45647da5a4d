//! The expressions that Nix evaluates, with one directory of files for each target.

mod nixos;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use icefield_emit::nix_string;
use icefield_spec::{AttributePath, NixSource};

use crate::reference::Reference;
use crate::scope::Scope;
use crate::source::flake_url;
use crate::store::FlakeMetadata;
use crate::{LockFile, Nix, NixError};

/// File contents, keyed by relative path. The entry point is `build.nix`.
pub(crate) type Files = BTreeMap<String, String>;

/// The file that Nix builds.
pub(crate) const ROOT: &str = "build.nix";

/// The file that lists the flakes for [`ROOT`], if it needs any and is evaluated in Nix's pure mode.
pub(crate) const FLAKE: &str = "flake.nix";

/// Generates the Nix expressions of build targets.
pub(crate) struct Writer<'a> {
    pub(crate) scope: &'a Scope,
    pub(crate) nix: &'a Nix,
    /// The revisions of the remote flakes that have been used in this run.
    pub(crate) locked: LockFile,
    /// The local flakes used in this run, by URL.
    local: BTreeMap<String, FlakeMetadata>,
    /// The expression for the `icefield` binary, once that is in the store.
    icefield_binary: Option<String>,
    /// The local files and directories that the current expression imports in full.
    pub(crate) sources: Vec<PathBuf>,
    /// The flakes that the current expression uses.
    flakes: Vec<String>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(scope: &'a Scope, nix: &'a Nix) -> Self {
        Self {
            scope,
            nix,
            locked: LockFile::default(),
            local: BTreeMap::new(),
            icefield_binary: None,
            sources: Vec::new(),
            flakes: Vec::new(),
        }
    }

    /// Returns the files for a program that Nix builds.
    pub(crate) fn program(
        &mut self,
        name: &str,
        what: &str,
        system: &str,
        source: &NixSource,
        command: &[String],
    ) -> Result<Files, NixError> {
        let mut files = Files::new();
        let package = self.package(what, source, &mut files)?;
        let words: Vec<String> = command.iter().map(|word| nix_string(word)).collect();
        let manifest = format!("{{\n  service = {};\n  command = [ {} ];\n}}\n", nix_string(name), words.join(" "));
        let mut out = head(what, system);
        let _ = write!(
            out,
            "icefield.unit {{\n  name = {};\n  package = {package};\n  manifest = {};\n}}\n",
            nix_string(&format!("icefield-{name}")),
            nix_string(&manifest),
        );
        Ok(self.finished(files, out))
    }

    fn package(&mut self, what: &str, source: &NixSource, files: &mut Files) -> Result<String, NixError> {
        match source {
            NixSource::File(file) => {
                let path = self.scope.directory.join(&file.file);
                from_file(what, &absolute(&path)?, &file.attribute)
            }
            NixSource::Text(text) => {
                files.insert("package.nix".into(), text.text.clone());
                from_file(what, "./package.nix", &text.attribute)
            }
            NixSource::Reference(reference) => match Reference::parse(reference, &self.scope.directory) {
                Reference::Nixpkgs { attribute } => Ok(format!(
                    "icefield.fromNixpkgs {{ what = {}; nixpkgs = {}; attribute = {}; }}",
                    nix_string(what),
                    self.nixpkgs()?,
                    names(what, &attribute)?,
                )),
                Reference::Local { path, attribute } => {
                    let url = self.local_flake(&path)?;
                    self.of_flake(what, &url, &attribute)
                }
                Reference::Remote { url, attribute } => {
                    let locked = self.lock(&url)?;
                    self.of_flake(what, &locked, &attribute)
                }
            },
        }
    }

    /// Returns the expression for the package set of nixpkgs.
    fn nixpkgs(&mut self) -> Result<String, NixError> {
        if let Some(input) = self.project_nixpkgs()? {
            return Ok(format!("{input}.legacyPackages.${{system}}"));
        }
        let own = self.scope.nixpkgs().to_owned();
        Ok(match Reference::parse(&own, &self.scope.directory) {
            Reference::Local { path, .. } => {
                self.sources.push(path.clone());
                format!("(import ({}) {{ inherit system; config = {{ }}; overlays = [ ]; }})", absolute(&path)?)
            }
            Reference::Nixpkgs { .. } => {
                let locked = self.lock(&own)?;
                format!("{}.legacyPackages.${{system}}", self.outputs(&locked))
            }
            Reference::Remote { url, .. } => {
                let locked = self.lock(&url)?;
                format!("{}.legacyPackages.${{system}}", self.outputs(&locked))
            }
        })
    }

    fn of_flake(&mut self, what: &str, flake: &str, attribute: &str) -> Result<String, NixError> {
        // Attributes are also searched for at the top of the flake, which is what a leading dot asks for.
        let attribute = attribute.strip_prefix('.').unwrap_or(attribute);
        let attribute = names(what, if attribute.is_empty() { "default" } else { attribute })?;
        let flake = self.outputs(flake);
        let what = nix_string(what);
        Ok(format!("icefield.fromFlake {{ what = {what}; flake = {flake}; attribute = {attribute}; }}"))
    }

    /// Returns the expression for the outputs of a flake. In pure mode, an expression can use local flakes only as its own inputs.
    fn outputs(&mut self, flake: &str) -> String {
        let known = self.flakes.iter().position(|known| known == flake);
        let at = known.unwrap_or_else(|| {
            self.flakes.push(flake.to_owned());
            self.flakes.len() - 1
        });
        if self.scope.impure {
            return format!("(builtins.getFlake {})", nix_string(flake));
        }
        format!("flakes.f{at}")
    }

    /// Completes the files of an expression, whose root gets the flakes it needs as arguments.
    fn finished(&mut self, mut files: Files, mut root: String) -> Files {
        let flakes = std::mem::take(&mut self.flakes);
        // The files are a target's key, which must change with `self.rev` and with the set of tracked files.
        let revisions: Vec<_> =
            flakes.iter().filter(|url| url.starts_with("git+")).filter_map(|url| self.local.get(url)).collect();
        files.insert("revisions.json".into(), serde_json::json!(revisions).to_string());
        if !flakes.is_empty() && !self.scope.impure {
            let mut text = String::from("{\n");
            for (at, flake) in flakes.iter().enumerate() {
                let _ = writeln!(text, "  inputs.f{at}.url = {};", nix_string(flake));
            }
            let _ = writeln!(text, "  outputs = flakes: {{ build = import ./{ROOT} flakes; }};\n}}");
            files.insert(FLAKE.into(), text);
            root.insert_str(0, "flakes:\n");
        }
        files.insert(ROOT.into(), root);
        files.insert("icefield.nix".into(), include_str!("../icefield.nix").into());
        files
    }

    /// Returns the locked reference of a remote flake: the one in the lock file, or else its current revision.
    fn lock(&mut self, url: &str) -> Result<String, NixError> {
        let locked = match self.locked.flakes.get(url).or_else(|| self.scope.lock.flakes.get(url)) {
            Some(locked) => locked.clone(),
            None => self.metadata(url)?.url,
        };
        self.locked.flakes.insert(url.to_owned(), locked.clone());
        Ok(locked)
    }

    fn metadata(&self, url: &str) -> Result<FlakeMetadata, NixError> {
        self.nix.flake_metadata(url, self.scope.confined_to(true).as_deref())
    }

    /// Returns the URL of the flake in `directory`.
    fn local_flake(&mut self, directory: &Path) -> Result<String, NixError> {
        let url = flake_url(directory);
        if !self.local.contains_key(&url) {
            self.local.insert(url.clone(), self.metadata(&url)?);
        }
        self.sources.push(directory.to_owned());
        Ok(url)
    }

    /// Returns the URL of the flake in the project directory, if any.
    fn project(&mut self) -> Result<Option<String>, NixError> {
        let directory = &self.scope.directory;
        directory.join(FLAKE).exists().then(|| self.local_flake(directory)).transpose()
    }

    /// Returns the expression for that flake's input `nixpkgs`, unless the user has chosen another.
    fn project_nixpkgs(&mut self) -> Result<Option<String>, NixError> {
        if self.scope.nixpkgs.is_some() {
            return Ok(None);
        }
        let project = self.project()?.filter(|url| self.local[url].has_nixpkgs());
        Ok(project.map(|url| format!("{}.inputs.nixpkgs", self.outputs(&url))))
    }
}

fn head(what: &str, system: &str) -> String {
    let system = nix_string(system);
    format!(
        "# Generated by Icefield: {what}.\nlet\n  system = {system};\n  icefield = import ./icefield.nix {{ inherit system; }};\nin\n"
    )
}

fn from_file(what: &str, file: &str, attribute: &str) -> Result<String, NixError> {
    let attribute = names(what, attribute)?;
    Ok(format!("icefield.fromFile {{ what = {}; file = {file}; attribute = {attribute}; }}", nix_string(what)))
}

/// Formats the names of an attribute path as a Nix list. The list is empty for an empty path.
fn names(what: &str, attribute: &str) -> Result<String, NixError> {
    if attribute.is_empty() {
        return Ok("[ ]".into());
    }
    let path: AttributePath = attribute.parse().map_err(|error| {
        let reason = format!("{attribute:?} is not an attribute path: {error}");
        NixError::InvalidSpec { what: what.to_owned(), reason }
    })?;
    let names: Vec<String> = path.names().iter().map(|name| nix_string(name)).collect();
    Ok(format!("[ {} ]", names.join(" ")))
}

/// Formats an absolute path as a Nix expression.
fn absolute(path: &Path) -> Result<String, NixError> {
    Ok(format!("/. + {}", nix_string(&text(path)?)))
}

fn text(path: &Path) -> Result<String, NixError> {
    let text = path.to_str().map(str::to_owned);
    text.ok_or_else(|| NixError::InvalidSpec {
        what: path.display().to_string(),
        reason: "the path is not UTF-8".into(),
    })
}
