//! The root file system of a container without an image: it is empty but for the store paths of one closure. The rest of the store has
//! the code of other teams.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use icefield_nix::Nix;
use icefield_spec::{StopSignal, StorePath};

use super::spec::{Root, bind};
use crate::StartError;
use crate::context::Context as _;
use crate::driver::DriverHost;
use crate::driver::sandbox::{Draft, delete, text};

/// The maximum number of store paths in a container's closure. Each needs a bind mount and a Podman argument.
const MAX_PATHS: usize = 5_000;

fn roots(host: &DriverHost) -> PathBuf {
    host.dirs.containers().join("closures")
}

fn store_in(root: &Path, host: &DriverHost) -> PathBuf {
    root.join(host.nix.store_directory().trim_start_matches('/'))
}

/// Creates the root for `closure`, with a mount point for each of its paths. It blocks.
pub(super) fn prepare(host: &DriverHost, closure: &StorePath) -> io::Result<()> {
    let root = roots(host).join(closure.base_name());
    let Some(work) = Draft::of_missing(&root)? else { return Ok(()) };
    remove_unused(host);
    let paths = Nix::find(host.nix.clone()).and_then(|nix| nix.closure(closure)).map_err(io::Error::other)?.paths;
    if paths.len() > MAX_PATHS {
        return Err(io::Error::other(format!(
            "the container's closure has {} store paths; the limit is {MAX_PATHS}",
            paths.len()
        )));
    }
    let draft = work.directory().join("root");
    let store = store_in(&draft, host);
    fs::create_dir_all(&store)?;
    for directory in store.ancestors().take_while(|directory| directory.starts_with(&draft)) {
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    fs::set_permissions(roots(host), Permissions::from_mode(0o711))?;
    for path in paths.keys() {
        let source = host.nix.physical_path(path.as_str());
        let target = store.join(path.base_name());
        let kind = fs::symlink_metadata(&source)?.file_type();
        if kind.is_symlink() {
            // A mount would follow it, to any path of the node.
            symlink(fs::read_link(source)?, target)?;
        } else if kind.is_dir() {
            fs::create_dir(target)?;
        } else {
            File::create(target)?;
        }
    }
    rustix::fs::syncfs(File::open(&draft)?)?;
    fs::rename(draft, root)
}

/// Deletes the roots of closures that the agent has released.
pub(super) fn remove_unused(host: &DriverHost) {
    for root in Draft::sweep(&roots(host)) {
        if !host.dirs.closures().join(root.file_name()).is_symlink()
            && let Err(error) = delete(&root.path())
        {
            tracing::warn!("{error}");
        }
    }
}

/// Returns the root of a container that runs `arguments`. The paths of `closure` are mounted from the directory `store`.
pub(super) fn root(
    host: &DriverHost,
    closure: &StorePath,
    store: &Path,
    arguments: Vec<String>,
) -> Result<Root, StartError> {
    let root = roots(host).join(closure.base_name());
    let options =
        store_mounts(host, &root, store).context("list the container's Nix closure").map_err(StartError::retryable)?;
    Ok(Root {
        image: vec!["--rootfs".into(), format!("{}:O", root.display())],
        arguments,
        options,
        stop_signal: StopSignal::Term,
        closure: Some(host.nix.physical_path(closure.as_str()).into()),
    })
}

fn store_mounts(host: &DriverHost, root: &Path, store: &Path) -> io::Result<Vec<String>> {
    let mut options = Vec::new();
    for entry in fs::read_dir(store_in(root, host))? {
        let entry = entry?;
        if !entry.file_type()?.is_symlink() {
            let path = text(&Path::new(host.nix.store_directory()).join(entry.file_name()));
            options.push(bind(&store.join(entry.file_name()), &path, "ro"));
        }
    }
    Ok(options)
}
