//! Reads the files of an image without running any of its programs.

use std::io::{self, Read as _};
use std::path::Path;
use std::process::Command;

use icefield_fs::untrusted::Handle;

use crate::context::Context as _;
use crate::driver::sandbox::{Podman, query_tool, run_tool};
use crate::guest::ImageUser;
use crate::volume_files::FileOwner;
use crate::volume_files::seed::find_in_image;

/// The number of bytes that are read of `passwd` and `group`.
const MAX_USER_FILE_BYTES: u64 = 1 << 20;

/// The image of a container. It is mounted on first use, which needs root, or root of Podman's user namespace.
pub(super) struct MountedImage<'a> {
    podman: &'a Podman,
    /// `None` for a closure, whose root is empty.
    tag: Option<&'a str>,
    user: &'a str,
    root: Option<Handle>,
}

impl<'a> MountedImage<'a> {
    pub(super) const fn new(podman: &'a Podman, tag: Option<&'a str>, user: &'a str) -> Self {
        Self { podman, tag, user, root: None }
    }

    /// Opens an absolute path of the image; `None` if it does not exist.
    pub(super) fn find(&mut self, path: &Path) -> io::Result<Option<Handle>> {
        if self.root.is_none()
            && let Some(tag) = self.tag
        {
            let mount_point =
                query_tool(&mut self.command("mount", tag), &[], Podman::TIMEOUT).context("mount the image")?;
            self.root = Some(Handle::open(mount_point.trim_end().as_ref()).context("open the image")?);
        }
        self.root.as_ref().map_or(Ok(None), |root| find_in_image(root, path))
    }

    /// Returns the IDs that the container runs with.
    pub(super) fn user(&mut self) -> io::Result<FileOwner> {
        if matches!(self.user, "" | "0" | "root") {
            return Ok(FileOwner::ROOT);
        }
        let ImageUser { uid, gid, .. } =
            ImageUser::parse(self.user, &self.read("/etc/passwd")?, &self.read("/etc/group")?)?;
        // To chown, this value means "unchanged".
        if uid == u32::MAX || gid == u32::MAX {
            return Err(io::Error::other(format!("invalid container user {}", self.user)));
        }
        Ok(FileOwner { uid, gid })
    }

    fn read(&mut self, path: &str) -> io::Result<String> {
        let mut bytes = Vec::new();
        if let Some(file) = self.find(path.as_ref())?.filter(|file| file.metadata().is_file()) {
            file.read()?.take(MAX_USER_FILE_BYTES).read_to_end(&mut bytes)?;
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn command(&self, action: &str, tag: &str) -> Command {
        let mut command = self.podman.command();
        // Under `podman unshare`, these tell Podman that it is not the host's root.
        command.envs(std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"_CONTAINERS_")));
        command.args(["image", action, tag]);
        command
    }
}

impl Drop for MountedImage<'_> {
    fn drop(&mut self) {
        if self.root.take().is_some()
            && let Some(tag) = self.tag
        {
            // Otherwise Podman unmounts it when the image is removed.
            let _ = run_tool(&mut self.command("unmount", tag), Podman::TIMEOUT);
        }
    }
}
