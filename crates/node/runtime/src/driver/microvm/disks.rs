//! The read-only files that a node's virtual machines share. Each is generated once, and named after its source.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_process::{Run, SHORT};
use procfs::process::{MMapPath, Process};

use crate::context::Context as _;
use crate::data::access;
use crate::driver::DriverHost;
use crate::driver::host::HostFile;
use crate::driver::sandbox::{Draft, NodeImage, Podman, delete, is_orphaned, run_tool_with_disk_guard};

/// The size of a generated disk, in bytes. The file is sparse.
const DISK_SIZE: u64 = 8 << 30;
/// The timeout for generating a file.
const TIMEOUT: Duration = Duration::from_secs(1_800);

/// The options of `mke2fs` for a disk that starts afresh with each run, and so needs no journal. The directory with its files follows.
const MKE2FS_OPTIONS: [&str; 9] = ["-q", "-F", "-t", "ext4", "-O", "^has_journal", "-m", "0", "-d"];

/// The origin of a shared file.
pub(super) enum Source {
    /// The agent's executable, for a disk on which it runs in any guest.
    Tools(HostFile),
    /// A copy of a host file, with a label for messages. Service users may not be able to read the original.
    Copy(&'static str, HostFile),
    /// The directory of a package, for a disk with its files.
    Package(PathBuf),
    /// An image, for a disk with its files.
    Image(NodeImage),
}

impl Source {
    /// Returns the name of the file.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Tools(program) => format!("tools-{}", program.version),
            Self::Copy(what, file) => format!("{what}-{}", file.version),
            Self::Package(directory) => format!("{}.disk", directory.file_name().unwrap_or_default().display()),
            Self::Image(image) => format!("{}.disk", image.name),
        }
    }
}

/// Atomically generates `file`, unless it exists.
pub(super) fn generate(host: &DriverHost, file: &Path, source: &Source) -> io::Result<()> {
    write_atomically(host, file, |draft| match source {
        Source::Tools(program) => tools_disk(host, program, draft).context("create the guest tools disk"),
        Source::Copy(what, from) => fs::copy(&from.path, draft).map(drop).context(format_args!("copy the {what}")),
        Source::Package(directory) => {
            directory_disk(host, directory, draft, "").context("create a disk from the package")
        }
        Source::Image(image) => image_disk(host, image, draft),
    })
}

/// Has `write` create a file in an empty directory, and moves it to `file`, unless that exists.
pub(super) fn write_atomically(
    host: &DriverHost,
    file: &Path,
    write: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    access::open_to_services(&host.dirs.machines())?;
    let Some(work) = Draft::of_missing(file)? else { return Ok(()) };
    let draft = work.directory().join("draft");
    write(&draft)?;
    fs::set_permissions(&draft, Permissions::from_mode(0o644))?;
    File::open(&draft)?.sync_all()?;
    fs::rename(&draft, file)
}

/// Deletes the files of packages that are gone, and those of earlier versions of the agent and of the kernel. Machines that still use
/// one have it open.
pub(super) fn delete_unused(host: &DriverHost) {
    let current = [&host.program, &host.kernel, &host.initrd].into_iter().flatten();
    let is_current = |name: &str| current.clone().any(|file| name.ends_with(&file.version));
    for entry in Draft::sweep(&host.dirs.machines()) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_unused = if name.contains('.') { is_orphaned(host, &name) } else { !is_current(&name) };
        if is_unused && let Err(error) = delete(&entry.path()) {
            tracing::warn!("{error}");
        }
    }
}

fn directory_disk(host: &DriverHost, directory: &Path, disk: &Path, label: &str) -> io::Result<()> {
    File::create(disk)?.set_len(DISK_SIZE)?;
    let mut command = Command::new(host.tool("mke2fs")?);
    run_tool_with_disk_guard(
        &host.dirs.machines(),
        command.args(["-L", label]).args(MKE2FS_OPTIONS).arg(directory).arg(disk),
        TIMEOUT,
    )
}

fn image_disk(host: &DriverHost, image: &NodeImage, disk: &Path) -> io::Result<()> {
    let podman = Podman::open(host)?;
    let image = image.private_copy();
    image.load(&podman)?;
    File::create(disk)?.set_len(DISK_SIZE)?;
    // Without root, the image can be mounted only within Podman's user namespace, and only there its files have their owners.
    let script = format!(
        r#"root=$("$@" image mount "$IMAGE") || exit; mke2fs {} "$root" "$DISK"; made=$?; "$@" image unmount "$IMAGE"; exit $made"#,
        MKE2FS_OPTIONS.join(" ")
    );
    let inner = podman.command();
    let words: Vec<OsString> = [inner.get_program()].into_iter().chain(inner.get_args()).map(Into::into).collect();
    let mut command = podman.userns_root_command("sh");
    command.args(["-c", &script, "sh"]).args(words).env("IMAGE", image.tag()).env("DISK", disk);
    let generated = run_tool_with_disk_guard(&host.dirs.machines(), &mut command, TIMEOUT);
    image.unload(&podman);
    generated.context("create a disk from the image")
}

/// Creates a disk with the agent's executable and its libraries. Its script `guest` starts it; [`command`] does the same without a shell.
fn tools_disk(host: &DriverHost, program: &HostFile, disk: &Path) -> io::Result<()> {
    let directory = disk.with_file_name("tools");
    // An initrd moves its own mounts to these.
    for name in ["lib", "dev", "proc", "run", "sys", "tmp"] {
        fs::create_dir_all(directory.join(name))?;
        fs::set_permissions(directory.join(name), Permissions::from_mode(0o755))?;
    }
    fs::copy(&program.path, directory.join("icefield"))?;
    if let Some(loader) = loader() {
        let listed = Run::new(Command::new(loader).arg("--list").arg(&program.path), SHORT).output()?;
        // The lines look like `libc.so.6 => /lib/libc.so.6 (0x7f00)`.
        for line in String::from_utf8_lossy(&listed.stdout).lines() {
            if let [name, "=>", path, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
                fs::copy(path, directory.join("lib").join(Path::new(name).file_name().unwrap_or_default()))?;
            }
        }
        fs::copy(loader, directory.join("lib/loader"))?;
    }
    let words = command(host, r#""$here""#).join(" ");
    fs::write(directory.join("guest"), format!("#!/bin/sh\nhere=$(dirname \"$0\")\nexec {words} \"$@\"\n"))?;
    fs::set_permissions(directory.join("guest"), Permissions::from_mode(0o755))?;
    directory_disk(host, &directory, disk, "icefield-tools")
}

/// Returns the command line that reaches [`crate::guest`] if the disk with the tools is mounted at `root`.
pub(super) fn command(host: &DriverHost, root: &str) -> Vec<String> {
    let mut words = Vec::new();
    if loader().is_some() {
        words.extend([format!("{root}/lib/loader"), "--library-path".to_owned(), format!("{root}/lib")]);
    }
    words.push(format!("{root}/icefield"));
    words.extend(host.shim.iter().skip(1).map(|word| word.to_string_lossy().into_owned()));
    words.push("guest".into());
    words
}

/// Returns the dynamic loader of this process; `None` if the program is linked statically.
fn loader() -> Option<&'static Path> {
    static LOADER: std::sync::LazyLock<Option<PathBuf>> = std::sync::LazyLock::new(|| {
        let maps = Process::myself().and_then(|own| own.maps()).ok()?;
        maps.into_iter().find_map(|map| match map.pathname {
            MMapPath::Path(path) if path.file_name()?.to_str()?.starts_with("ld-") => {
                Some(path.to_str()?.trim_end_matches(" (deleted)").into())
            }
            _ => None,
        })
    });
    LOADER.as_deref()
}
