//! Opens a shared volume to plain programs, which each have a user of their own.
//!
//! They are all in [`ContainerIds::sharing_group`]. A default ACL gives that group, and root in the namespace's containers, access to new
//! files whatever the umask of their creator.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use icefield_fs::untrusted::Handle;
use icefield_runtime::accounts::ContainerIds;
use rustix::fs::{XattrFlags, getxattr, getxattr_query, setxattr};

use super::owner::belongs_to_tree;

const ACCESS_ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";
// The version and the tags of `linux/posix_acl_xattr.h`.
const VERSION: u32 = 2;
const OWNER: u8 = 0x01;
const USER: u8 = 0x02;
const OWNING_GROUP: u8 = 0x04;
const GROUP: u8 = 0x08;
const MASK: u8 = 0x10;
const OTHERS: u8 = 0x20;
const NO_ID: u32 = u32::MAX;
const TRAVERSE: u8 = 0o1;
const READ_WRITE: u8 = 0o6;

/// The permissions of a POSIX ACL by tag and ID, which is the order that the kernel requires.
#[derive(Clone, PartialEq, Eq)]
struct Acl(BTreeMap<(u8, u32), u8>);

/// Gives the sharing group access to all files of the volume with the data directory `directory`, unless that has been done.
pub(super) fn open_to_programs(directory: &Path, ids: ContainerIds) -> io::Result<()> {
    let parent = Handle::open(directory.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    Acl::read(&parent)?.granting(ids, TRAVERSE).write(&parent, ACCESS_ACL)?;

    // New files inherit this mode, and a container's other users must be able to read them. The parent keeps out everybody else.
    if fs::metadata(directory)?.mode() & 0o777 == 0o700 {
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    let root = Handle::open(directory)?;
    let current = Acl::read(&root)?;
    if current.clone().granting(ids, READ_WRITE | TRAVERSE) == current {
        return Ok(());
    }
    for entry in root.walk()? {
        let (_, file) = entry?;
        if !file.metadata().is_symlink() && belongs_to_tree(file.metadata(), ids.first) {
            share(&file, ids)?;
        }
    }
    // Last, so that an interrupted change is repeated.
    share(&root, ids)
}

fn share(file: &Handle, ids: ContainerIds) -> io::Result<()> {
    let is_executable = file.metadata().is_dir() || file.metadata().mode() & 0o100 != 0;
    let acl = Acl::read(file)?.granting(ids, if is_executable { READ_WRITE | TRAVERSE } else { READ_WRITE });
    if file.metadata().is_dir() {
        acl.write(file, DEFAULT_ACL)?;
    }
    acl.write(file, ACCESS_ACL)
}

impl Acl {
    /// Reads the access ACL of a file, or derives it from the mode.
    fn read(file: &Handle) -> io::Result<Self> {
        // Most files have none, and some file systems cannot have one.
        let Ok(size) = getxattr_query(file.proc_path(), ACCESS_ACL) else {
            let entry = |tag, shift: u32| ((tag, NO_ID), (file.metadata().mode() >> shift & 0o7) as u8);
            return Ok(Self([entry(OWNER, 6), entry(OWNING_GROUP, 3), entry(OTHERS, 0)].into()));
        };
        let mut bytes = vec![0_u8; size];
        getxattr(file.proc_path(), ACCESS_ACL, &mut bytes[..])?;
        let entries = bytes.as_rchunks::<8>().1.iter();
        Ok(Self(
            entries.map(|[tag, _, permissions, _, id @ ..]| ((*tag, u32::from_le_bytes(*id)), *permissions)).collect(),
        ))
    }

    fn granting(mut self, ids: ContainerIds, permissions: u8) -> Self {
        for entry in [(USER, ids.first), (GROUP, ids.sharing_group()), (MASK, NO_ID)] {
            *self.0.entry(entry).or_default() |= permissions;
        }
        self
    }

    fn write(&self, file: &Handle, name: &str) -> io::Result<()> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        for ((tag, id), permissions) in &self.0 {
            bytes.extend([*tag, 0, *permissions, 0]);
            bytes.extend(id.to_le_bytes());
        }
        Ok(setxattr(file.proc_path(), name, &bytes, XattrFlags::empty())?)
    }
}
