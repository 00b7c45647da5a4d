use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::nonblocking;
use icefield_runtime::data::Access;
use icefield_spec::Reload;
use zeroize::Zeroizing;

use super::FileError;

/// A rendered config file.
pub(crate) struct RenderedFile {
    pub(crate) path: PathBuf,
    pub(crate) content: Zeroizing<Vec<u8>>,
    pub(crate) mode: u32,
    /// True if the file is bind-mounted into a container, which would not see a replacement by rename.
    pub(crate) is_mounted: bool,
    /// True if root must own the file, because its container could remount it writable.
    pub(crate) is_root_owned: bool,
    pub(crate) reload: Option<Reload>,
}

impl RenderedFile {
    /// True if the file on disk does not have this content.
    pub(crate) fn differs_from_disk(&self) -> bool {
        let mut found = Zeroizing::new(Vec::with_capacity(self.content.len() + 1));
        // The program may have made the file arbitrarily large.
        let max_size = self.content.len() as u64 + 1;
        let read =
            nonblocking().read(true).open(&self.path).and_then(|file| file.take(max_size).read_to_end(&mut found));
        read.is_err() || *found != *self.content
    }

    /// Writes the file with the permissions of `access`. The write is atomic unless the file is bind-mounted.
    pub(crate) fn write(&self, access: Access) -> Result<(), FileError> {
        self.replace(access).map_err(|source| FileError::Write { path: self.path.clone(), source })
    }

    fn overwrite(&self) -> io::Result<()> {
        // An agent that is not root needs the permission, too.
        fs::set_permissions(&self.path, Permissions::from_mode(self.mode | 0o200))?;
        let mut file = nonblocking().write(true).open(&self.path)?;
        file.write_all(&self.content)?;
        file.set_len(self.content.len() as u64)?;
        file.set_permissions(Permissions::from_mode(self.mode))
    }

    fn replace(&self, access: Access) -> io::Result<()> {
        if self.is_mounted && self.path.exists() {
            return self.overwrite();
        }
        let above = self.path.ancestors().skip(1).take_while(|directory| !directory.exists());
        let missing: Vec<&Path> = above.collect();
        missing.into_iter().rev().try_for_each(|directory| access.ensure_listable(directory))?;
        let mut draft = self.path.as_os_str().to_owned();
        // No declared file has a name that ends like this.
        draft.push("~");
        let draft = PathBuf::from(draft);
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = OpenOptions::new().create_new(true).write(true).mode(0o600).open(&draft)?;
        file.write_all(&self.content)?;
        if let Access::Of { uid, gid } = access
            && !self.is_root_owned
        {
            fchown(&file, Some(uid), Some(gid))?;
        }
        file.set_permissions(Permissions::from_mode(self.mode))?;
        fs::rename(&draft, &self.path)
    }
}
