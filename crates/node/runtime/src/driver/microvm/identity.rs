use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use rustix::fs::{MemfdFlags, memfd_create};
use tar::{Builder, Header};
use zeroize::Zeroizing;

use crate::context::Context as _;
use crate::guest::{GuestSpec, MAX_IDENTITY_BYTES, SPEC_FILE};
use crate::launch::render_env_file;

/// The guest's config drive: an in-memory tar archive with its identity. Child processes inherit it.
pub(super) struct IdentityDisk(File);

impl IdentityDisk {
    /// Creates a disk of zeros. It always has the same size, because a guest from a snapshot remembers that.
    pub(super) fn blank() -> io::Result<Self> {
        let file = File::from(memfd_create("identity", MemfdFlags::empty())?);
        file.set_len(MAX_IDENTITY_BYTES as u64)?;
        Ok(Self(file))
    }

    /// Creates the disk with the guest's spec, an environment file for shells and systemd, and `files`.
    pub(super) fn new(spec: &GuestSpec, files: &BTreeMap<String, PathBuf>) -> io::Result<Self> {
        let variables = render_env_file(spec.variables.iter().map(|(name, value)| (name, value.as_str())));
        let spec = Zeroizing::new(serde_json::to_vec(spec)?);
        let archive = archive(&[(SPEC_FILE, &spec), ("environment", variables.as_bytes())], files)?;
        let mut disk = Self::blank()?;
        disk.0.write_all(&archive)?;
        Ok(disk)
    }

    /// Returns the path through which a child process opens the config drive.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// Returns a tar archive with texts that only root may read, and with files of the node. Files that are missing are omitted.
pub(super) fn archive(texts: &[(&str, &[u8])], files: &BTreeMap<String, PathBuf>) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    let mut archive = Builder::new(&mut *bytes);
    let mut add = |name: &str, mode: u32, content: &[u8]| {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(mode & 0o777);
        archive.append_data(&mut header, name, content)?;
        match archive.get_ref().len() < MAX_IDENTITY_BYTES - 4_096 {
            true => Ok(()),
            false => Err(io::Error::other(format!("the replica's files exceed {} MiB", MAX_IDENTITY_BYTES >> 20))),
        }
    };
    texts.iter().try_for_each(|(name, text)| add(name, 0o600, text))?;
    for (name, path) in files {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened.context(format_args!("read {}", path.display()))?,
        };
        let mut content = Zeroizing::new(Vec::new());
        (&file).take(MAX_IDENTITY_BYTES as u64).read_to_end(&mut content)?;
        add(name, file.metadata()?.permissions().mode(), &content)?;
    }
    archive.finish()?;
    drop(archive);
    Ok(bytes)
}
