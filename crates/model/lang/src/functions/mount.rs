use icefield_spec::{BindMount, ContainerMount, VolumeMount};

use super::container::reject_path;
use super::{Function, Outcome};
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional};
use crate::loader::resolve_directory;
use crate::report::Report;

const READ_ONLY: ParameterDoc = optional("read_only", "True", "False", "Mount it read-only.");

pub(crate) static MOUNT: Function = Function {
    doc: FunctionDoc {
        name: "mount",
        summary: "Mounts one of the service's volumes into a container(), with options. A plain name has the defaults.",
        parameters: &[
            positional("volume", "\"data\"", "The volume's key in `volumes`."),
            READ_ONLY,
            optional(
                "subpath",
                "\"media\"",
                "None",
                "Mount only this path within the volume. A missing one is created as a directory.",
            ),
            optional("seed", "False", "True", "Fill a new local volume with the image's files at the mount point."),
        ],
        example: "mounts = {\"/media\": mount(\"data\", read_only = True)}",
    },
    call: |call| {
        let volume = call.field("volume", |arg| arg.name());
        let read_only = call.field_or("read_only", false, |arg| arg.flag());
        let subpath = call.field("subpath", |arg| arg.text());
        let seed = call.field_or("seed", true, |arg| arg.flag());
        let mount = call.if_valid(volume).map(|volume| VolumeMount { volume, read_only, subpath, seed });
        Outcome::component(mount.map(|mount| Component::Mount(ContainerMount::Volume(mount))))
    },
};

pub(crate) static BIND: Function = Function {
    doc: FunctionDoc {
        name: "bind",
        summary: "Mounts a directory or file of the project into a container(). It is live under `icefield dev`. On a cluster, each \
         apply uploads it, and a writable one is kept in a shared volume.",
        parameters: &[
            positional(
                "path",
                "\"uploads\"",
                "The path, relative to the calling file. A missing one is an empty directory.",
            ),
            READ_ONLY,
            optional("exclude", "[\"*.log\"]", "[]", "Names and paths that are not uploaded, as for directory()."),
            optional(
                "overwrite",
                "True",
                "False",
                "Use the project's version of a file that a container has changed too, instead of failing the rollout.",
            ),
            super::volume::BACKUP,
        ],
        example: "mounts = {\"/srv/uploads\": bind(\"uploads\")}",
    },
    call: |call| {
        let from = call.site.call.filename().to_owned();
        let path = call.field("path", |arg| {
            let path = arg.text()?;
            arg.session.locate(resolve_directory, &from, &path).map_err(|error| reject_path(arg, &path, &error)).ok()
        });
        let read_only = call.field_or("read_only", false, |arg| arg.flag());
        let exclude = call.field_or("exclude", Vec::new(), |arg| arg.items(|item| item.text()));
        let overwrite = call.field_or("overwrite", false, |arg| arg.flag());
        let bind = call.if_valid(path).map(|path| BindMount { path, read_only, exclude, overwrite, upload: None });
        if let Some((bind, backup)) = bind.as_ref().zip(super::backup::policy(call)) {
            let earlier = call.session.declarations.borrow_mut().bind_backups.insert(bind.volume_key(), backup.clone());
            if read_only || earlier.is_some_and(|earlier| earlier != backup) {
                let message = "only a writable bind has backups, and they are the same for all binds of its path";
                call.session.report(Report::new(call.location(call.step("backup")), message));
            }
        }
        Outcome::component(bind.map(|bind| Component::Mount(ContainerMount::Bind(bind))))
    },
};

pub(crate) static SCRATCH: Function = Function {
    doc: FunctionDoc {
        name: "scratch",
        summary: "A directory on the node's disk that the containers of one replica share. It is empty whenever the replica starts.",
        parameters: &[positional("name", "\"cache\"", "The name by which the containers refer to it.")],
        example: "mounts = {\"/cache\": scratch(\"cache\")}",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        Outcome::component(name.map(|name| Component::Mount(ContainerMount::Scratch { name })))
    },
};
