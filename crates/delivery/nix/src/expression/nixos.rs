//! The expressions for NixOS systems: containers, guests, bases and images.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;

use icefield_emit::{base_files, module_files, nix_string};
use icefield_process::{Run, SHORT};
use icefield_spec::{Base, Microvm, Name, NixModule, NixosContainer, Port, Spec, Vmm};

use super::{FLAKE, Files, Writer, absolute, head, names};
use crate::reference::Reference;
use crate::{ImageRequest, NixError};

macro_rules! shipped {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../../../../../nix/", $name)))),*] };
}

/// The NixOS modules embedded from the repository's `nix` directory.
const EMBEDDED_MODULES: [(&str, &str); 10] = shipped![
    "base.nix",
    "container-init.sh",
    "container.nix",
    "guest-initrd.nix",
    "guest.nix",
    "hive.nix",
    "image.nix",
    "module.nix",
    "rollback.sh",
    "state-version.nix"
];

/// Returns the version of an `icefield` binary. One that cannot run here is taken to be of this release.
fn version_of(program: &std::path::Path) -> String {
    let output = Run::new(std::process::Command::new(program).arg("--version"), SHORT).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let version = text.strip_prefix("icefield ").and_then(|rest| rest.split_whitespace().next());
    version.unwrap_or(env!("CARGO_PKG_VERSION")).to_owned()
}

impl Writer<'_> {
    /// The directory with the modules of a service.
    pub(crate) const MODULES: &'static str = "modules";

    /// Returns the files for a NixOS container. The result has the `init` binary.
    pub(crate) fn container(
        &mut self,
        what: &str,
        system: &str,
        container: &NixosContainer,
    ) -> Result<Files, NixError> {
        let nixos = self.plain(container.nixpkgs.as_deref())?;
        let (files, modules) = service_modules(&container.modules);
        Ok(self.with_embedded_modules(files, what, system, &format!("icefield.container ({nixos}) {modules}")))
    }

    /// Returns the files for a virtual machine with NixOS. The result has `kernel`, `initrd` and `cmdline`, and `root` if the store
    /// cannot be shared with the guest.
    pub(crate) fn guest(&mut self, what: &str, system: &str, machine: &Microvm) -> Result<Files, NixError> {
        let nixos = match machine.configuration() {
            None => self.plain(machine.nixpkgs.as_deref())?,
            Some(configuration) => self.configured(what, configuration, &self.scope.reserved)?,
        };
        let (files, modules) = service_modules(&machine.modules);
        let has_store_disk = machine.vm.vmm == Vmm::Firecracker;
        let settings = format!("{{ hasStoreDisk = {has_store_disk}; isPersistent = {}; }}", machine.persistent);
        let body = format!("icefield.guest ({nixos}) {modules} {settings}");
        Ok(self.with_embedded_modules(files, what, system, &body))
    }

    /// Returns the files for the NixOS system of a base.
    pub(crate) fn base(
        &mut self,
        spec: &Spec,
        what: &str,
        system: &str,
        base: (&Name, &Base),
    ) -> Result<Files, NixError> {
        let (files, arguments) = self.base_arguments(spec, what, base, base.1.image.as_deref())?;
        Ok(self.with_embedded_modules(files, what, system, &format!("icefield.system {arguments}")))
    }

    /// Returns the files for the image of a pool.
    pub(crate) fn image(&mut self, spec: &Spec, what: &str, request: &ImageRequest<'_>) -> Result<Files, NixError> {
        let (files, arguments) = self.base_arguments(spec, what, request.base, Some(request.format))?;
        let name = nix_string(&format!("image-{}", request.name));
        let body = format!("icefield.image {arguments} {{ name = {name}; disk = {}; }}", or_null(request.disk));
        Ok(self.with_embedded_modules(files, what, request.system, &body))
    }

    fn base_arguments(
        &mut self,
        spec: &Spec,
        what: &str,
        (name, base): (&Name, &Base),
        format: Option<&str>,
    ) -> Result<(Files, String), NixError> {
        let emitted = base_files(&spec.cluster, name, base)
            .map_err(|error| NixError::InvalidSpec { what: what.to_owned(), reason: error.to_string() })?;
        let nixos = match base.configuration() {
            None => self.plain(base.nixpkgs.as_deref())?,
            Some(configuration) => self.configured(what, configuration, &[])?,
        };
        let arguments = format!(
            "({nixos}) [ ./bases/{name}.nix ] {{ program = {}; format = {}; isImported = {}; fixedPorts = [ {} ]; }}",
            self.icefield_binary()?,
            or_null(format),
            base.flake.is_some(),
            fixed_ports(spec),
        );
        Ok((emitted.into_iter().map(|file| (file.path, file.text)).collect(), arguments))
    }

    /// Returns the expression for `{ path, system, version }` of the `icefield` binary.
    fn icefield_binary(&mut self) -> Result<String, NixError> {
        if let Some(known) = &self.icefield_binary {
            return Ok(known.clone());
        }
        let Some(program) = &self.scope.program else {
            let reason = "this icefield is only a client: pass the Linux binary with --program, or set services.icefield.package";
            return Ok(format!("{{ path = throw {}; system = null; version = \"\"; }}", nix_string(reason)));
        };
        let path = self.nix.add_file(program, "icefield")?;
        // Two builds of one version differ, too.
        let build = path.rsplit('/').next().unwrap_or_default();
        let version = nix_string(&format!("{}+{build:.7}", version_of(program)));
        let path = nix_string(&path);
        let mut header = [0; 20];
        let system = match File::open(program).and_then(|mut file| file.read_exact(&mut header)).map(|()| header) {
            // The last two bytes are `e_machine`.
            Ok([0x7f, b'E', b'L', b'F', .., 62, 0]) => Some("x86_64-linux"),
            Ok([0x7f, b'E', b'L', b'F', .., 183, 0]) => Some("aarch64-linux"),
            _ => None,
        };
        let expression =
            format!("{{ path = icefield.storePath {path}; system = {}; version = {version}; }}", or_null(system));
        Ok(self.icefield_binary.insert(expression).clone())
    }

    /// Returns the expression for the function from modules to a NixOS system. `nixpkgs` is a flake, a directory, or a file like
    /// `eval-config.nix`.
    fn plain(&mut self, nixpkgs: Option<&str>) -> Result<String, NixError> {
        let of_project = if nixpkgs.is_none() { self.project_nixpkgs()? } else { None };
        let wanted = nixpkgs.unwrap_or(self.scope.nixpkgs());
        let flake = match (of_project, Reference::parse(wanted, &self.scope.directory)) {
            (Some(input), _) => input,
            (None, Reference::Local { path, .. }) if !path.join(FLAKE).exists() => {
                let file = if path.is_dir() { path.join("nixos/lib/eval-config.nix") } else { path.clone() };
                self.sources.push(path);
                // Flakes need pure evaluation, which could not read this path.
                return Ok(format!("icefield.plain (import ({})) null", absolute(&file)?));
            }
            (None, _) => self.flake(wanted)?,
        };
        let project = self.project()?.map_or_else(|| "null".into(), |url| self.outputs(&url));
        Ok(format!("icefield.plain {flake}.lib.nixosSystem {project}"))
    }

    /// Returns the expression for the function that adds modules to a configuration of a flake or of a Colmena hive.
    fn configured(
        &mut self,
        what: &str,
        (source, name): (&str, &str),
        reserved: &[String],
    ) -> Result<String, NixError> {
        let (configurations, name) =
            match (Reference::parse(source, &self.scope.directory), name.strip_prefix("colmena.")) {
                (Reference::Local { path, .. }, _) if path.is_file() => {
                    let nodes = format!("import ./icefield/hive.nix {{ colmena = import ({}); }}", absolute(&path)?);
                    self.sources.push(path);
                    (nodes, name)
                }
                (Reference::Nixpkgs { .. }, _) => {
                    let reason =
                        format!("{source} is not a flake; use a reference like \".#web\" or \"github:o/r#web\"");
                    return Err(NixError::InvalidSpec { what: what.to_owned(), reason });
                }
                (_, Some(node)) => (format!("import ./icefield/hive.nix {}", self.flake(source)?), node),
                (_, None) => (format!("{}.nixosConfigurations or {{ }}", self.flake(source)?), name),
            };
        let reserved = reserved.iter().map(|option| names(what, option)).collect::<Result<Vec<_>, _>>()?;
        Ok(format!(
            "icefield.configured {{ what = {}; configurations = {configurations}; name = {}; reserved = [ {} ]; }}",
            nix_string(what),
            nix_string(name),
            reserved.join(" "),
        ))
    }

    /// Returns the expression for the outputs of the flake `reference`.
    fn flake(&mut self, reference: &str) -> Result<String, NixError> {
        let url = match Reference::parse(reference, &self.scope.directory) {
            Reference::Local { path, .. } => self.local_flake(&path)?,
            Reference::Remote { url, .. } => self.lock(&url)?,
            Reference::Nixpkgs { .. } => self.lock(reference)?,
        };
        Ok(self.outputs(&url))
    }

    fn with_embedded_modules(&mut self, mut files: Files, what: &str, system: &str, body: &str) -> Files {
        files.extend(EMBEDDED_MODULES.map(|(name, text)| (format!("icefield/{name}"), text.to_owned())));
        self.finished(files, format!("{}{body}\n", head(what, system)))
    }
}

/// Returns the files of a service's modules, and the expression for their list.
fn service_modules(modules: &[NixModule]) -> (Files, String) {
    let files = module_files(Writer::MODULES, modules);
    let paths: Vec<String> = files.iter().map(|file| format!("./{}", file.path)).collect();
    (files.into_iter().map(|file| (file.path, file.text)).collect(), format!("[ {} ]", paths.join(" ")))
}

/// Lists the fixed TCP ports that a node's firewall would filter. Published ports are forwarded past it.
fn fixed_ports(spec: &Spec) -> String {
    let units = spec.services.values().map(|service| &service.unit);
    let on_node = units.filter(|unit| !unit.run.has_own_network());
    let ports = on_node.flat_map(|unit| unit.ports.values()).filter(|port| !matches!(port, Port::Udp(_)));
    let numbers: BTreeSet<u16> = ports.filter_map(|port| port.number()).collect();
    numbers.iter().map(u16::to_string).collect::<Vec<_>>().join(" ")
}

fn or_null(text: Option<&str>) -> String {
    text.map_or_else(|| "null".into(), nix_string)
}
