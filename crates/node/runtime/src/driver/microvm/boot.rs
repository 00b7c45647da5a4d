use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use icefield_spec::{Container, ContainerMount, Microvm, Package, Revision, Run, Unit};

use super::disks::{self, Source};
use crate::StartError;
use crate::context::Context as _;
use crate::driver::host::HostFile;
use crate::driver::sandbox::{NodeImage, package_directory, regular_file};
use crate::driver::{DriverHost, built_closure};

/// The files that all replicas of a unit boot from. Some are generated on the node; see [`Self::generate`].
pub(super) struct BootFiles {
    pub(super) kernel: PathBuf,
    pub(super) initrd: Option<PathBuf>,
    pub(super) root: Option<PathBuf>,
    /// The disk with the guest agent.
    pub(super) tools: PathBuf,
    /// The disks with mounted packages, each with its path in the container.
    pub(super) packages: Vec<(PathBuf, String)>,
    /// The Nix store, if it is shared with the guest.
    pub(super) store: Option<PathBuf>,
    /// The guest's own part of the kernel's command line.
    pub(super) cmdline: String,
    /// The closure of a NixOS guest.
    pub(super) closure: Option<PathBuf>,
    /// The generated files, each with its source.
    generated: Vec<(PathBuf, Source)>,
}

impl BootFiles {
    pub(super) fn of(host: &DriverHost, unit: &Unit, system: &str) -> Result<Self, StartError> {
        let program =
            host.program.clone().ok_or_else(|| StartError::permanent("the agent cannot read its own executable"))?;
        let mut files = Self {
            kernel: PathBuf::new(),
            initrd: None,
            root: None,
            tools: PathBuf::new(),
            packages: Vec::new(),
            store: None,
            cmdline: String::new(),
            closure: None,
            generated: Vec::new(),
        };
        files.tools = files.generated_from(host, Source::Tools(program));
        let found = match &unit.run {
            Run::Container(container) => files.add_image(host, NodeImage::of(host, unit, system)?, container),
            Run::Microvm(machine) if !machine.is_nixos() => files.add_packages(host, machine),
            _ => files.add_closure(host, built_closure(unit, system)?.as_str()),
        };
        found.map(|()| files).map_err(StartError::retryable)
    }

    /// Generates the files that do not exist yet.
    pub(super) fn generate(&self, host: &DriverHost) -> io::Result<()> {
        self.generated.iter().try_for_each(|(file, source)| disks::generate(host, file, source))
    }

    /// Returns the file with the snapshot of the booted kernel, if the unit asks for one.
    pub(super) fn snapshot(&self, host: &DriverHost, unit: &Unit) -> Option<PathBuf> {
        let vm = unit.run.vm().filter(|vm| vm.snapshot)?;
        // A snapshot fits only the same machine in the same version of QEMU.
        let qemu = host.tool(super::qemu::QEMU_EXECUTABLE).ok().and_then(HostFile::open).map(|program| program.version);
        let generated: Vec<&PathBuf> = self.generated.iter().map(|(file, _)| file).collect();
        let machine = Revision::of(&(generated, vm, unit.cpu, unit.memory, host.kvm, qemu));
        Some(self.root.as_ref()?.with_extension(format!("{}.snapshot", machine.short())))
    }

    fn generated_from(&mut self, host: &DriverHost, source: Source) -> PathBuf {
        let file = host.dirs.machines().join(source.name());
        self.generated.push((file.clone(), source));
        file
    }

    fn add_image(&mut self, host: &DriverHost, image: NodeImage, container: &Container) -> io::Result<()> {
        let kernel = host.kernel.clone().ok_or_else(|| io::Error::other("this agent has no guest kernel"))?;
        self.kernel = self.generated_from(host, Source::Copy("kernel", kernel));
        self.initrd = host.initrd.clone().map(|initrd| self.generated_from(host, Source::Copy("initrd", initrd)));
        self.root = Some(self.generated_from(host, Source::Image(image)));
        for (target, mount) in &container.mounts {
            if let ContainerMount::Package { package } = mount {
                let disk = self.generated_from(host, Source::Package(package_directory(host, package)?));
                self.packages.push((disk, target.clone()));
            }
        }
        Ok(())
    }

    fn add_packages(&mut self, host: &DriverHost, machine: &Microvm) -> io::Result<()> {
        let single = |what: &str, package: &Package| {
            let file = only_file(&package_directory(host, package)?)?;
            file.ok_or_else(|| io::Error::other(format!("the VM's {what} is not a single file")))
        };
        self.kernel = single(
            "kernel",
            machine.kernel.as_ref().ok_or_else(|| io::Error::other("the virtual machine has no kernel"))?,
        )?;
        self.initrd = machine.initrd.as_ref().map(|initrd| single("initrd", initrd)).transpose()?;
        if let Some(root) = &machine.root {
            let directory = package_directory(host, root)?;
            self.root =
                Some(only_file(&directory)?.unwrap_or_else(|| self.generated_from(host, Source::Package(directory))));
            self.cmdline = "root=/dev/vda rw".into();
        }
        Ok(())
    }

    /// Adds the files of a NixOS guest, which `guest.nix` of the crate `nix` names.
    fn add_closure(&mut self, host: &DriverHost, closure: &str) -> io::Result<()> {
        let directory = PathBuf::from(host.nix.physical_path(closure));
        let store = directory.parent().unwrap_or(&directory).to_owned();
        let file = |name: &str| {
            let mut path = directory.join(name);
            // The links name the store as the guest sees it. They must not lead to other files of the node.
            for _ in 0..8 {
                let Ok(target) = fs::read_link(&path) else { break };
                path = path.with_file_name(host.nix.physical_path(&target.to_string_lossy()));
            }
            let path = path.canonicalize().context(format_args!("find the {name} of the guest's NixOS system"))?;
            match path.starts_with(store.canonicalize()?) {
                true => regular_file(path),
                false => {
                    Err(io::Error::other(format!("the {name} of the guest's NixOS system is not in the Nix store")))
                }
            }
        };
        self.kernel = file("kernel")?;
        self.initrd = Some(file("initrd")?);
        File::open(file("cmdline")?)?.take(1_024).read_to_string(&mut self.cmdline)?;
        match directory.join("root").symlink_metadata() {
            Ok(_) => self.root = Some(file("root")?),
            Err(_) => self.store = Some(store.clone()),
        }
        self.closure = Some(directory);
        Ok(())
    }
}

/// Returns the file in a package that has nothing else.
fn only_file(directory: &Path) -> io::Result<Option<PathBuf>> {
    let entries: Vec<_> = fs::read_dir(directory)?.take(2).collect::<Result<_, _>>()?;
    match &entries[..] {
        [entry] if entry.file_type()?.is_file() => Ok(Some(entry.path())),
        _ => Ok(None),
    }
}
