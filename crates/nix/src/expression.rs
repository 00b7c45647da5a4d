//! The expressions that Nix evaluates, with one folder of files for each target.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use icefield_emit::nix_string;
use icefield_spec::{AttributePath, Base, Microvm, Name, NixModule, NixSource, Vmm};

use crate::reference::Reference;
use crate::scope::Scope;
use crate::{ImageOrder, Nix, NixError};

/// The text of each file by its path within the folder. Nix builds `build.nix`.
pub(crate) type Files = BTreeMap<String, String>;

/// The file that Nix builds.
pub(crate) const ROOT: &str = "build.nix";

/// The file that lists the flakes for [`ROOT`], if it needs any and is evaluated in Nix's pure mode.
pub(crate) const FLAKE: &str = "flake.nix";

/// Writes expressions.
pub(crate) struct Writer<'a> {
    pub(crate) scope: &'a Scope,
    pub(crate) nix: &'a Nix,
    /// The remote flakes that have been resolved in this run, by URL.
    pub(crate) locked: &'a mut BTreeMap<String, String>,
    /// The flakes that the current expression uses.
    pub(crate) flakes: Vec<String>,
}

impl Writer<'_> {
    /// Returns the files for a program that Nix builds, with the systemd unit that runs it.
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

    /// Returns the files for a service that is made of NixOS modules.
    pub(crate) fn service(
        &mut self,
        name: &str,
        what: &str,
        system: &str,
        modules: &[NixModule],
        nixpkgs: Option<&str>,
    ) -> Result<Files, NixError> {
        let mut files = Files::new();
        let modules: Vec<(String, &str)> =
            modules.iter().enumerate().map(|(at, module)| (format!("module-{at}.nix"), module.text.as_str())).collect();
        let mut out = head(what, system);
        let _ = write!(
            out,
            "icefield.service {{\n  name = {};\n  what = {};\n  evalConfig = {};\n  modules = [",
            nix_string(&format!("icefield-{name}.json")),
            nix_string(what),
            self.eval_config(nixpkgs)?,
        );
        for (file, text) in modules {
            let _ = write!(out, " ./{file}");
            files.insert(file, text.to_owned());
        }
        out.push_str(" ];\n}\n");
        Ok(self.finished(files, out))
    }

    /// Returns the files for a virtual machine with NixOS. The result has `kernel`, `initrd` and `cmdline`, and `root` if the store
    /// cannot be shared with the guest.
    pub(crate) fn guest(&mut self, what: &str, system: &str, machine: &Microvm) -> Result<Files, NixError> {
        let mut files = Files::from([("guest.nix".to_owned(), include_str!("guest.nix").to_owned())]);
        let mut out = head(what, system);
        let eval_config = match machine.configuration() {
            None => self.eval_config(machine.nixpkgs.as_deref())?,
            Some((flake, configuration)) => {
                let flake = self.flake(what, flake)?;
                let reserved =
                    self.scope.reserved.iter().map(|option| names(what, option)).collect::<Result<Vec<_>, _>>()?;
                format!(
                    "icefield.extending {{ what = {}; flake = {}; configuration = {}; reserved = [ {} ]; }}",
                    nix_string(what),
                    self.outputs(&flake),
                    nix_string(configuration),
                    reserved.join(" "),
                )
            }
        };
        let _ = write!(
            out,
            "icefield.guest {{\n  evalConfig = {eval_config};\n  modules = [ (import ./guest.nix {{ hasStoreDisk = {}; }})",
            machine.vm.vmm == Vmm::Firecracker,
        );
        for (at, module) in machine.modules.iter().enumerate() {
            let _ = write!(out, " ./module-{at}.nix");
            files.insert(format!("module-{at}.nix"), module.text.clone());
        }
        out.push_str(" ];\n}\n");
        Ok(self.finished(files, out))
    }

    /// Returns the files for the NixOS system of a base.
    pub(crate) fn base(
        &mut self,
        cluster: &Name,
        name: &Name,
        what: &str,
        system: &str,
        base: &Base,
    ) -> Result<Files, NixError> {
        let files = base_files(cluster, name, what, base)?;
        let mut out = head(what, system);
        let modules = format!("modules = [ ./bases/{name}.nix ];");
        let _ = match base.configuration() {
            Some((flake, configuration)) => {
                let flake = self.flake(what, flake)?;
                write!(
                    out,
                    "icefield.configured {{\n  what = {};\n  flake = {};\n  configuration = {};\n  {modules}\n}}\n",
                    nix_string(what),
                    self.outputs(&flake),
                    nix_string(configuration),
                )
            }
            None => {
                let eval_config = self.eval_config(base.nixpkgs.as_deref())?;
                write!(out, "icefield.system {{\n  evalConfig = {eval_config};\n  {modules}\n}}\n")
            }
        };
        Ok(self.finished(files, out))
    }

    /// Returns the files for the image of a pool. The file `icefield` must be added to them: the program.
    pub(crate) fn image(&mut self, cluster: &Name, what: &str, order: &ImageOrder<'_>) -> Result<Files, NixError> {
        let (name, base) = order.base;
        let mut files = base_files(cluster, name, what, base)?;
        files.insert("image.nix".into(), include_str!("image.nix").into());
        let modules = format!("modules = [ ./bases/{name}.nix ./image.nix ];");
        let nixos = match base.configuration() {
            Some((flake, configuration)) => {
                let flake = self.flake(what, flake)?;
                let (what, flake, configuration) = (nix_string(what), self.outputs(&flake), nix_string(configuration));
                format!(
                    "icefield.extended {{ what = {what}; flake = {flake}; configuration = {configuration}; {modules} }}"
                )
            }
            None => format!("{} {{ inherit system; {modules} }}", self.eval_config(base.nixpkgs.as_deref())?),
        };
        let mut out = head(what, order.system);
        let _ = write!(
            out,
            "icefield.image {{\n  name = {};\n  nixos = {nixos};\n  variant = {};\n  disk = {};\n}}\n",
            nix_string(&format!("image-{}", order.name)),
            nix_string(order.variant),
            order.disk.map_or_else(|| "null".into(), nix_string),
        );
        Ok(self.finished(files, out))
    }

    /// Resolves a reference to a flake.
    fn flake(&mut self, what: &str, reference: &str) -> Result<String, NixError> {
        match Reference::parse(reference, &self.scope.folder) {
            Reference::Local { path, .. } => text(&path),
            Reference::Remote { url, .. } => self.lock(&url),
            Reference::Nixpkgs { .. } => {
                let reason = format!("{reference} is no flake; name one like \".#web\" or \"github:o/r#web\"");
                Err(NixError::Declared { what: what.to_owned(), reason })
            }
        }
    }

    fn package(&mut self, what: &str, source: &NixSource, files: &mut Files) -> Result<String, NixError> {
        match source {
            NixSource::File(file) => {
                let path = self.scope.folder.join(&file.file);
                from_file(what, &absolute(&path)?, &file.attribute)
            }
            NixSource::Text(text) => {
                files.insert("package.nix".into(), text.text.clone());
                from_file(what, "./package.nix", &text.attribute)
            }
            NixSource::Reference(reference) => match Reference::parse(reference, &self.scope.folder) {
                Reference::Nixpkgs { attribute } => Ok(format!(
                    "icefield.fromNixpkgs {{ what = {}; nixpkgs = {}; attribute = {}; }}",
                    nix_string(what),
                    self.nixpkgs()?,
                    names(what, &attribute)?,
                )),
                Reference::Local { path, attribute } => self.of_flake(what, &text(&path)?, &attribute),
                Reference::Remote { url, attribute } => {
                    let locked = self.lock(&url)?;
                    self.of_flake(what, &locked, &attribute)
                }
            },
        }
    }

    /// Returns the expression for the package set of nixpkgs.
    fn nixpkgs(&mut self) -> Result<String, NixError> {
        let own = self.scope.nixpkgs.clone();
        Ok(match Reference::parse(&own, &self.scope.folder) {
            Reference::Local { path, .. } => {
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

    /// Returns the expression for the function that makes a NixOS system of modules. It comes from a file, from a
    /// folder with nixpkgs, or from a flake.
    fn eval_config(&mut self, nixpkgs: Option<&str>) -> Result<String, NixError> {
        let wanted = nixpkgs.unwrap_or(&self.scope.nixpkgs).to_owned();
        let flake = match Reference::parse(&wanted, &self.scope.folder) {
            Reference::Local { path, .. } if path.is_dir() && path.join("flake.nix").exists() => text(&path)?,
            Reference::Local { path, .. } if path.is_dir() => {
                return Ok(format!("import ({} + \"/nixos/lib/eval-config.nix\")", absolute(&path)?));
            }
            Reference::Local { path, .. } => return Ok(format!("import ({})", absolute(&path)?)),
            Reference::Nixpkgs { .. } => self.lock(&wanted)?,
            Reference::Remote { url, .. } => self.lock(&url)?,
        };
        Ok(format!("{}.lib.nixosSystem", self.outputs(&flake)))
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
        if self.scope.impure {
            return format!("(builtins.getFlake {})", nix_string(flake));
        }
        let known = self.flakes.iter().position(|known| known == flake);
        let at = known.unwrap_or_else(|| {
            self.flakes.push(flake.to_owned());
            self.flakes.len() - 1
        });
        format!("flakes.f{at}")
    }

    /// Completes the files of an expression, whose root gets the flakes it needs as arguments.
    fn finished(&mut self, mut files: Files, mut root: String) -> Files {
        let flakes = std::mem::take(&mut self.flakes);
        if !flakes.is_empty() {
            let mut text = String::from("{\n");
            for (at, flake) in flakes.iter().enumerate() {
                let _ = writeln!(text, "  inputs.f{at}.url = {};", nix_string(flake));
            }
            let _ = writeln!(text, "  outputs = flakes: {{ build = import ./{ROOT} flakes; }};\n}}");
            files.insert(FLAKE.into(), text);
            root.insert_str(0, "flakes:\n");
        }
        files.insert(ROOT.into(), root);
        files.insert("icefield.nix".into(), include_str!("icefield.nix").into());
        files
    }

    /// Resolves a flake to its current revision. This is done once in each run, and without evaluating the flake.
    fn lock(&mut self, url: &str) -> Result<String, NixError> {
        if let Some(locked) = self.locked.get(url) {
            return Ok(locked.clone());
        }
        let locked = self.nix.lock_flake(url, self.scope.confined_to(true).as_deref())?;
        self.locked.insert(url.to_owned(), locked.clone());
        Ok(locked)
    }
}

fn base_files(cluster: &Name, name: &Name, what: &str, base: &Base) -> Result<Files, NixError> {
    let emitted = icefield_emit::base_files(cluster, name, base);
    let emitted = emitted.map_err(|error| NixError::Declared { what: what.to_owned(), reason: error.to_string() })?;
    Ok(emitted.into_iter().map(|file| (file.path, file.text)).collect())
}

fn head(what: &str, system: &str) -> String {
    let system = nix_string(system);
    format!(
        "# Made by Icefield: {what}.\nlet\n  system = {system};\n  icefield = import ./icefield.nix {{ inherit system; }};\nin\n"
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
        NixError::Declared { what: what.to_owned(), reason }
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
    text.ok_or_else(|| NixError::Declared { what: path.display().to_string(), reason: "the path is not UTF-8".into() })
}
