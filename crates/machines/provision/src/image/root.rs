use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::Format;
use crate::install::Unit;
use crate::system::{Context as _, run_within};

/// The script that turns the inputs into an image.
const ASSEMBLE_SCRIPT: &str = include_str!("assemble.sh");

/// The inputs for building an image from a root file system.
#[derive(Debug, Clone, Copy)]
pub struct RootImage<'a> {
    /// The root file system: a tar archive, compressed or not, or a directory. It needs systemd, udev and a kernel with its initrd.
    pub root: &'a Path,
    /// The `icefield` binary for the machines.
    pub program: &'a Path,
    /// The time synchronization files, with paths relative to `/etc`. Units among them are enabled.
    pub time: &'a [(String, String)],
    /// The image's format.
    pub format: Format,
}

impl RootImage<'_> {
    /// Returns the hash of all inputs. Builds with equal hashes are interchangeable, though not equal byte for byte.
    ///
    /// # Errors
    /// An input cannot be read.
    pub fn derivation(&self) -> io::Result<[u8; 32]> {
        let root = hash_of_root(self.root).context(format_args!("read {}", self.root.display()))?;
        let program =
            File::open(self.program).and_then(hash_of).context(format_args!("read {}", self.program.display()))?;
        let mut all = blake3::Hasher::new();
        all.update(root.as_bytes()).update(program.as_bytes());
        all.update(format!("{}\0{ASSEMBLE_SCRIPT}\0{}", self.format, Unit::for_image().text).as_bytes());
        for (path, text) in self.time {
            all.update(format!("\0{path}\0{text}").as_bytes());
        }
        Ok(all.finalize().into())
    }

    /// Builds the image as the new directory `out`, and uses the empty directory `work` for that. It mounts nothing, runs no program of the
    /// root file system, and needs no privileges.
    ///
    /// # Errors
    /// A tool is missing, the root file system lacks something, or the build takes longer than `timeout`.
    pub fn build(&self, work: &Path, out: &Path, timeout: Duration) -> io::Result<()> {
        fs::create_dir(out)?;
        fs::write(work.join("icefield-agent.service"), Unit::for_image().text)?;
        fs::write(work.join("assemble.sh"), ASSEMBLE_SCRIPT)?;
        for (path, text) in self.time {
            let path = work.join("time").join(path);
            fs::create_dir_all(path.parent().unwrap_or(work))?;
            fs::write(path, text)?;
        }
        let mut command = Command::new("sh");
        command.args(["assemble.sh", self.format.name, self.format.disk.unwrap_or_default()]).current_dir(work);
        for path in [self.root, self.program, out] {
            command.arg(std::path::absolute(path)?);
        }
        run_within(&mut command, Stdio::null(), timeout).map(drop)
    }
}

fn hash_of(from: impl io::Read) -> io::Result<blake3::Hash> {
    Ok(blake3::Hasher::new().update_reader(from)?.finalize())
}

fn hash_of_root(root: &Path) -> io::Result<blake3::Hash> {
    match fs::metadata(root)? {
        found if found.is_file() => hash_of(File::open(root)?),
        found if found.is_dir() => {
            // Ignore timestamps, so that a copy of the directory hashes the same.
            let mut tar = Command::new("tar");
            tar.args(["-c", "--sort=name", "--mtime=@0", "--pax-option=exthdr.name=%d/%f,delete=atime,delete=ctime"]);
            tar.args(["--xattrs", "--xattrs-include=security.capability", "--numeric-owner", "--one-file-system"]);
            tar.arg("-C").arg(root).arg(".");
            let mut tar = tar.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
            let hash = hash_of(tar.stdout.take().expect("the child's output is piped"));
            if tar.wait()?.success() {
                hash
            } else {
                Err(io::Error::other("tar cannot read the entire root file system"))
            }
        }
        _ => Err(io::Error::other("the root file system is neither an archive nor a directory")),
    }
}
