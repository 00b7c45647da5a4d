//! Checks of a container's mounts.

use std::collections::BTreeSet;

use super::Check;
use crate::{BindMount, Container, ContainerMount, Name, SystemUser, Unit};

/// The maximum number of mounts, tmpfs mounts and devices of a container, of each kind.
const MAX_MOUNTS: usize = 64;
/// The maximum length of a path, in bytes.
const MAX_PATH_LEN: usize = 1_000;

impl Check<'_> {
    pub(super) fn container_mounts(&mut self, at: &str, unit: &Unit, container: &Container) {
        let Container { mounts, tmpfs, devices, .. } = container;
        if mounts.len().max(tmpfs.len()).max(devices.len()) > MAX_MOUNTS {
            self.report(at, format!("the container has more than {MAX_MOUNTS} mounts, tmpfs mounts or devices"));
            return;
        }
        let mut taken = BTreeSet::new();
        for target in mounts.keys().chain(tmpfs).chain(devices) {
            self.absolute_path(at, target);
            if !taken.insert(target) || unit.files.contains_key(target) {
                self.report(at, format!("duplicate mount point {target}"));
            }
        }
        let mut reaches_node = !devices.is_empty();
        for mount in mounts.values() {
            if container.vm.is_some() {
                self.mount_in_vm(at, mount);
            }
            match mount {
                ContainerMount::Volume(mount) => {
                    self.mounted_volume(at, unit, &mount.volume);
                    self.subpath(at, mount.subpath.as_deref());
                }
                ContainerMount::Bind(bind) => self.bind(at, unit, bind),
                ContainerMount::Scratch { .. } => {}
                ContainerMount::Package { package } => self.package(at, package),
                ContainerMount::Node { path, .. } => {
                    self.absolute_path(at, path);
                    reaches_node = true;
                }
            }
        }
        if reaches_node && container.vm.is_some() {
            self.report(at, "a VM cannot mount host paths or devices");
        } else if reaches_node && !unit.user.as_ref().is_some_and(SystemUser::is_root) {
            self.report(at, "mounting host paths or devices gives a container privileged access to the node").help =
                Some("opt in with user = \"root\" on the service, which the node's operator must allow".into());
        }
    }

    fn mounted_volume(&mut self, at: &str, unit: &Unit, volume: &Name) {
        if !unit.volumes.contains_key(volume) {
            let near = self.suggestion(volume.as_str(), unit.volumes.keys().map(Name::as_str));
            self.report(at, format!("the service has no volume {:?}", volume.as_str())).help =
                near.or_else(|| Some(format!("declare it: volumes = {{\"{volume}\": volume()}}")));
        }
    }

    fn bind(&mut self, at: &str, unit: &Unit, bind: &BindMount) {
        if bind.path != "." && !is_plain_relative(&bind.path) {
            self.report(at, format!("cannot bind {:?}", bind.path)).help =
                Some("use a relative path inside the project directory, without ':' or ','".into());
        }
        let Some(upload) = &bind.upload else { return };
        self.package(at, &upload.package);
        self.subpath(at, upload.subpath.as_deref());
        let is_valid = match &upload.volume {
            Some(key) => unit.volumes.get(key).is_some_and(|volume| volume.shared.is_some()),
            None => bind.read_only,
        };
        if !is_valid {
            self.report(at, "invalid upload of a bind(): expected the output of `icefield build`");
        }
    }

    fn mount_in_vm(&mut self, at: &str, mount: &ContainerMount) {
        let (message, help) = match mount {
            ContainerMount::Volume(mount) if mount.is_restricted() => {
                ("a VM mounts each volume whole and writable", "remove read_only and subpath")
            }
            ContainerMount::Bind(bind) if !bind.read_only || bind.upload.is_some() => {
                ("a VM cannot write to a bind()", "add read_only = True, or use a volume()")
            }
            ContainerMount::Scratch { .. } => ("a VM cannot mount scratch()", "use tmpfs, or remove the mount"),
            _ => return,
        };
        self.report(at, message).help = Some(help.into());
    }

    fn subpath(&mut self, at: &str, subpath: Option<&str>) {
        if let Some(subpath) = subpath.filter(|subpath| !is_plain_relative(subpath)) {
            self.report(at, format!("invalid subpath {subpath:?}")).help =
                Some("use a relative path like \"site/media\", without ':', ',', '..' or a trailing '/'".into());
        }
    }

    pub(super) fn absolute_path(&mut self, at: &str, path: &str) {
        if path != "/" && !path.strip_prefix('/').is_some_and(is_plain_relative) {
            self.report(at, format!("{path:?} is not a valid absolute path")).help =
                Some("use a path like \"/var/lib/data\", without ':', ',', '..' or a trailing '/'".into());
        }
    }
}

/// True for a normalized relative path that Podman accepts. It separates the parts of its options with `:` and `,`.
fn is_plain_relative(path: &str) -> bool {
    let is_plain =
        |part: &str| !matches!(part, "" | "." | "..") && !part.contains(|c: char| c.is_control() || ":,\"".contains(c));
    path.len() < MAX_PATH_LEN && path.split('/').all(is_plain)
}
