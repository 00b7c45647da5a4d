//! Chowns a replica's persistent directories to its current user.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::Handle;
use icefield_runtime::Account;
use icefield_runtime::accounts::{ContainerIds, is_service_uid};
use icefield_runtime::launch::LaunchSpec;
use icefield_spec::VolumeSource;
use rustix::fs::{XattrFlags, getxattr, getxattr_query, setxattr};

use super::sharing::open_to_programs;

/// Chowns a run's directories to its user. This can be slow for a volume with many files.
///
/// An NFS export with `root_squash` forbids chown; its own permissions then apply. A shared NFS volume is chowned only if root owns it.
/// Otherwise, nodes with different UIDs for the service would keep taking it from each other. For the same reason, a shared local volume
/// belongs to the containers of its namespace.
///
/// # Errors
/// The owner of a path cannot be changed.
pub(crate) async fn chown_directories(spec: &LaunchSpec) -> Result<(), OwnerError> {
    let Some(account) = spec.account.clone() else { return Ok(()) };
    if spec.directories.is_empty() {
        return Ok(());
    }
    let directories = spec.directories.clone().into_iter().map(|directory| {
        let mount = spec.mounts.iter().find(|mount| mount.target == directory);
        let shared = match mount.map(|mount| &mount.source) {
            Some(VolumeSource::Nfs { shared, .. }) => Some(*shared),
            _ => None,
        };
        let range = ContainerIds::of_shared_volumes(&account).filter(|_| spec.is_of_shared_volume(&directory));
        (directory, shared, range)
    });
    let directories: Vec<_> = directories.collect();
    let task = tokio::task::spawn_blocking(move || {
        for (directory, nfs, range) in directories {
            if let Some(ids) = range {
                change_owner(&directory, &Account { uid: ids.first, gid: ids.first, ..account.clone() })?;
                if account.uid != ids.first {
                    open_to_programs(&directory, ids)
                        .map_err(|source| OwnerError::Sharing { path: directory, source })?;
                }
                continue;
            }
            let is_root_owned = || std::fs::metadata(&directory).is_ok_and(|data| data.uid() == 0);
            if nfs == Some(true) && !is_root_owned() {
                continue;
            }
            if account.is_root() {
                if nfs.is_none() {
                    chown_to_root(&directory)?;
                }
                continue;
            }
            match change_owner(&directory, &account) {
                Err(error) if nfs.is_some() && error.is_forbidden() => {
                    tracing::info!("{error}; the NFS export's permissions apply");
                }
                done => done?,
            }
        }
        Ok(())
    });
    task.await.unwrap_or_else(|error| Err(OwnerError::Aborted(error)))
}

/// Chowns a service user's directory back to root. This is not recursive, because root can access the contents anyway. Files that root adds
/// are chowned once the service has its own user again. A directory that a root process gave to another user is left unchanged.
fn chown_to_root(directory: &Path) -> Result<(), OwnerError> {
    let returned = Handle::open(directory)
        .and_then(|root| if is_service_uid(root.metadata().uid()) { root.set_owner(0, 0) } else { Ok(()) });
    returned.map_err(|source| OwnerError::ToRoot { path: directory.to_owned(), source })
}

/// Recursively chowns a directory to the account's user, unless that user already owns it. The directory itself comes last, so its owner
/// marks completion, and an interrupted chown is repeated.
///
/// Nothing outside of the directory changes owner. Symlinks change owner but are not followed. Mounted file systems and devices are
/// skipped. So is a file with several hard links that did not belong to the directory's owner: it may be somebody else's.
///
/// # Errors
/// The owner of a path cannot be changed.
fn change_owner(directory: &Path, account: &Account) -> Result<(), OwnerError> {
    let failed = |source| OwnerError::ToService { path: directory.to_owned(), source };
    let root = Handle::open(directory).map_err(failed)?;
    let before = root.metadata();
    // The users of a container own its files as its programs have decided.
    let new_owner = |file: &Metadata| match ContainerIds::containing(account.uid) {
        Some(ids) => (ids.shift(file.uid()), ids.shift(file.gid())),
        None => (account.uid, account.gid),
    };
    let change = |file: &Handle| {
        if let Some(ids) = ContainerIds::containing(account.uid) {
            shift_acls(file, ids).map_err(failed)?;
        }
        let (uid, gid) = new_owner(file.metadata());
        file.set_owner(uid, gid).map_err(failed)
    };
    if new_owner(before) == (before.uid(), before.gid()) {
        return Ok(());
    }
    tracing::info!("changing the owner of {} to user {}", directory.display(), account.uid);
    let mut walk = root.walk().map_err(failed)?;
    while let Some(entry) = walk.next() {
        let (_, file) = entry.map_err(failed)?;
        if file.metadata().dev() == before.dev() && belongs_to_tree(file.metadata(), before.uid()) {
            change(&file)?;
        } else if file.metadata().is_dir() {
            walk.skip_directory();
        }
    }
    change(&root)
}

/// Maps the users and groups in a file's POSIX ACLs into `ids`. The format is that of `linux/posix_acl_xattr.h`.
fn shift_acls(file: &Handle, ids: ContainerIds) -> io::Result<()> {
    const ACL_USER: u8 = 2;
    const ACL_GROUP: u8 = 8;
    let path = file.proc_path();
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        // Most files have none, and symlinks and some file systems cannot have one.
        let Ok(size) = getxattr_query(&path, name) else { continue };
        let mut acl = vec![0_u8; size];
        getxattr(&path, name, &mut acl[..])?;
        for [tag, _, _, _, id @ ..] in acl.as_rchunks_mut::<8>().1 {
            if matches!(*tag, ACL_USER | ACL_GROUP) {
                *id = ids.shift(u32::from_le_bytes(*id)).to_le_bytes();
            }
        }
        setxattr(&path, name, &acl, XattrFlags::empty())?;
    }
    Ok(())
}

/// Maps all files of an imported container volume into the ID range of its top directory. Somebody may have added files to the
/// export, and [`change_owner`] judges a volume by that directory alone.
pub(crate) fn unify_owners(directory: &Path) -> io::Result<()> {
    let root = Handle::open(directory)?;
    let Some(ids) = ContainerIds::containing(root.metadata().uid()) else { return Ok(()) };
    for entry in root.walk()? {
        let (_, file) = entry?;
        shift_acls(&file, ids)?;
        file.set_owner(ids.shift(file.metadata().uid()), ids.shift(file.metadata().gid()))?;
    }
    Ok(())
}

/// An error while changing the owner of a directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OwnerError {
    #[error("cannot chown {} to the service's user: {source}", path.display())]
    ToService { path: PathBuf, source: io::Error },
    #[error("cannot share {} with a plain program, which needs POSIX ACLs: {source}", path.display())]
    Sharing { path: PathBuf, source: io::Error },
    #[error("cannot chown {} to root: {source}", path.display())]
    ToRoot { path: PathBuf, source: io::Error },
    #[error("cannot chown the replica's directories: {0}")]
    Aborted(#[source] tokio::task::JoinError),
}

impl OwnerError {
    /// True if the file system denies chown to root, as with NFS `root_squash`.
    fn is_forbidden(&self) -> bool {
        matches!(self, Self::ToService { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }
}

/// True if a file changes owner together with the directory of `owner` that contains it. Root may have owned all files in its directories,
/// so these change owner as a whole. Devices never do: they would give access to the hardware behind them.
pub(super) fn belongs_to_tree(file: &Metadata, owner: u32) -> bool {
    let kind = file.file_type();
    if kind.is_char_device() || kind.is_block_device() {
        return false;
    }
    let is_of_same_container =
        ContainerIds::containing(owner).is_some_and(|ids| ContainerIds::containing(file.uid()) == Some(ids));
    kind.is_dir() || owner == 0 || file.uid() == owner || is_of_same_container || file.nlink() == 1
}

#[cfg(test)]
mod system {
    use std::fs;
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    fn account(uid: u32) -> Account {
        Account { name: "web".into(), uid, gid: uid, group: None, groups: Vec::new(), home: "/".into(), names: None }
    }

    fn owner(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().uid()
    }

    #[test]
    fn chown_is_recursive_and_stays_inside_the_directory() {
        icefield_lab::require::root();
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("volume/a/b")).unwrap();
        for file in ["outside", "others", "volume/a/b/file", "volume/own"] {
            fs::write(at(file), "x").unwrap();
        }
        symlink(at("outside"), at("volume/link")).unwrap();
        symlink(root.path(), at("volume/a/up")).unwrap();
        change_owner(&at("volume"), &account(70_001)).unwrap();
        for path in ["volume", "volume/a", "volume/a/b", "volume/a/b/file", "volume/link", "volume/a/up"] {
            assert_eq!(owner(&at(path)), 70_001, "{path}");
        }
        assert_eq!((owner(&at("outside")), owner(root.path())), (0, 0));

        // A hard link to a file of root must not give that file to the service.
        fs::hard_link(at("others"), at("volume/stolen")).unwrap();
        fs::hard_link(at("volume/own"), at("volume/again")).unwrap();
        change_owner(&at("volume"), &account(70_002)).unwrap();
        assert_eq!((owner(&at("others")), owner(&at("volume/again"))), (0, 70_002));
    }

    #[test]
    fn an_interrupted_chown_resumes_and_a_finished_one_is_skipped() {
        icefield_lab::require::root();
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("volume/done")).unwrap();
        fs::create_dir_all(at("volume/left")).unwrap();
        chown(at("volume/done"), Some(70_001), Some(70_001)).unwrap();
        change_owner(&at("volume"), &account(70_001)).unwrap();
        assert_eq!(owner(&at("volume/left")), 70_001);
        chown(at("volume/left"), Some(7), None).unwrap();
        change_owner(&at("volume"), &account(70_001)).unwrap();
        assert_eq!(owner(&at("volume/left")), 7, "it was not looked at again");
    }

    #[test]
    fn added_files_and_acls_follow_a_container_volume() {
        const NAME: &str = "system.posix_acl_access";
        icefield_lab::require::root();
        let volume = tempfile::tempdir().unwrap();
        let file = volume.path().join("added");
        let first = *ContainerIds::HOST_ID_RANGE.start();
        let second = first + ContainerIds::SIZE;
        // The version, and entries for the owner, `user`, the group, the mask and the others.
        let acl =
            |user| [2, 0x6_0001, !0, 0x4_0002, user, 0x4, !0, 0x4_0010, !0, 0x20, !0].map(u32::to_le_bytes).concat();
        fs::write(&file, "x").unwrap();
        setxattr(&file, NAME, &acl(60), XattrFlags::empty()).unwrap();
        chown(&file, Some(71), Some(71)).unwrap();
        chown(&volume, Some(first), Some(first)).unwrap();
        unify_owners(volume.path()).unwrap();
        assert_eq!(owner(&file), first + 71);

        change_owner(volume.path(), &account(second)).unwrap();
        let mut found = acl(0);
        getxattr(&file, NAME, &mut found[..]).unwrap();
        assert_eq!((owner(&file), found), (second + 71, acl(second + 60)));
    }

    #[test]
    fn files_written_by_root_are_chowned() {
        icefield_lab::require::root();
        let root = tempfile::tempdir().unwrap();
        let volume = root.path().join("volume");
        fs::create_dir(&volume).unwrap();
        change_owner(&volume, &account(70_001)).unwrap();
        chown_to_root(&volume).unwrap();
        fs::write(volume.join("file"), "x").unwrap();
        change_owner(&volume, &account(70_001)).unwrap();
        assert_eq!((owner(&volume), owner(&volume.join("file"))), (70_001, 70_001));
        chown(&volume, Some(105), None).unwrap();
        chown_to_root(&volume).unwrap();
        assert_eq!(owner(&volume), 105, "a program of root gave it away");
    }

    #[test]
    fn chown_errors_name_the_path() {
        icefield_lab::require::root();
        let root = tempfile::tempdir().unwrap();
        let error = change_owner(&root.path().join("none"), &account(1)).unwrap_err().to_string();
        assert!(
            error.starts_with("cannot chown ") && error.contains("/none to the service's user: No such file"),
            "{error}"
        );
        let mut deep = root.path().join("volume");
        (0..icefield_fs::untrusted::MAX_DEPTH).for_each(|_| deep.push("d"));
        fs::create_dir_all(&deep).unwrap();
        let error = change_owner(&root.path().join("volume"), &account(1)).unwrap_err().to_string();
        assert!(error.ends_with("nested more than 500 levels deep"), "{error}");
        assert_eq!(owner(&root.path().join("volume")), 0);
    }
}
