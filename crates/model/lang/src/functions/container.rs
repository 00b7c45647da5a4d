use std::collections::BTreeMap;

use icefield_spec::{Container, ContainerMount, Dockerfile, Image, Run, VmSettings, VolumeMount};

use super::microvm::{VM_PARAMETERS, vm_settings};
use super::network::{PUBLISH, published};
use super::run::command;
use super::task::tasks;
use super::{Function, Outcome, container_options};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, optional_positional, positional};
use crate::loader::{resolve, resolve_directory};

pub(crate) static CONTAINER: Function = Function {
    doc: FunctionDoc {
        name: "container",
        summary: "Runs an OCI container. `icefield apply` pulls or builds the image, pins its digest, and uploads it to the cluster. Use \
         process() for rlimits, a read-only root and the working directory.",
        parameters: &[
            positional(
                "image",
                "\"docker.io/library/nginx:1.29\"",
                "The image: its name in a registry, archive(), dockerfile(), or nix() for a closure without an image.",
            ),
            optional_positional("command", "[\"nginx\"]", "[]", "Overrides the image's CMD."),
            optional("entrypoint", "[\"/bin/sh\", \"-c\"]", "None", "Overrides the image's ENTRYPOINT."),
            optional("user", "\"1000:1000\"", "None", "Overrides the image's USER."),
            PUBLISH,
            optional(
                "network",
                "\"host\"",
                "\"own\"",
                "\"own\" for a private network namespace, or \"host\" for host networking.",
            ),
            optional(
                "mounts",
                "{\"/var/lib/data\": \"data\"}",
                "{}",
                "Directories by their path in the container: the name of a volume, mount(), bind(), scratch(), directory(), fetch() or \
                 node_path().",
            ),
            optional(
                "image_volumes",
                "False",
                "True",
                "Give each VOLUME of the image a local volume, unless something is mounted there. Does not apply to jobs.",
            ),
            optional(
                "image_port",
                "\"http\"",
                "None",
                "A port of the service whose number is replaced by the web port that the image EXPOSEs, if it has one.",
            ),
            optional("tmpfs", "[\"/tmp\"]", "[]", "Paths at which to mount an empty tmpfs."),
            optional(
                "devices",
                "[\"/dev/fuse\"]",
                "[]",
                "Host devices to pass through. Requires user = \"root\" on the service.",
            ),
            optional("init", "True", "False", "Run a minimal init as PID 1 to forward signals and reap zombies."),
            optional(
                "init_steps",
                "[task(\"migrate\", container(\"shop\", [\"migrate\"]))]",
                "[]",
                "Tasks that must succeed, one after the other, before each start of a replica.",
            ),
            optional(
                "sidecars",
                "[task(\"cache\", container(\"redis\"))]",
                "[]",
                "Tasks that start before this container and stop after it. One that exits is restarted.",
            ),
            optional(
                "image_healthcheck",
                "False",
                "True",
                "Use the image's HEALTHCHECK as the readiness check, unless the service declares health.",
            ),
            container_options::HOSTNAME,
            container_options::EXTRA_HOSTS,
            container_options::SHM_SIZE,
            container_options::SYSCTLS,
            container_options::CAP_ADD,
            container_options::CAP_DROP,
            container_options::TTY,
            container_options::STDIN_OPEN,
            optional(
                "credentials",
                "secret(\"registry\")",
                "None",
                "A secret with registry credentials, in the format of `podman login --authfile`.",
            ),
            optional(
                "isolation",
                "\"vm\"",
                "\"namespaces\"",
                "\"vm\" gives each replica a virtual machine of its own.",
            ),
            VM_PARAMETERS[0],
            VM_PARAMETERS[1],
            VM_PARAMETERS[2],
            optional(
                "snapshot",
                "True",
                "False",
                "Resume a snapshot of the booted kernel. Replicas on a node then share the layout of its memory.",
            ),
        ],
        example: "container(\"docker.io/library/nginx:1.29\", publish = {\"http\": 8080})",
    },
    call: |call| Outcome::component(container(call).map(|container| Component::Run(Run::Container(container)))),
};

pub(crate) static DOCKERFILE: Function = Function {
    doc: FunctionDoc {
        name: "dockerfile",
        summary: "Builds an image for container() with `podman build`, on the machine that runs `icefield apply`.",
        parameters: &[
            optional_positional(
                "context",
                "\"app\"",
                "None",
                "The build context, relative to the calling file; empty without one.",
            ),
            optional("text", "\"FROM alpine\"", "None", "The content of the Dockerfile, instead of a file."),
            optional(
                "file",
                "\"app/Dockerfile.prod\"",
                "None",
                "The path of the Dockerfile; defaults to `Containerfile` or `Dockerfile` in the context.",
            ),
            optional("target", "\"release\"", "None", "The stage to build, if not the last one."),
            optional("args", "{\"VERSION\": \"1.2\"}", "{}", "Build arguments."),
            optional(
                "secrets",
                "{\"npmrc\": secret(\"npm-login\")}",
                "{}",
                "Secrets for RUN --mount=type=secret, by ID. Any other ID gets the secret of that name.",
            ),
        ],
        example: "container(dockerfile(\"app\"))",
    },
    call: |call| {
        let from = call.site.call.filename().to_owned();
        let context = call.field("context", |arg| {
            let path = arg.text()?;
            arg.session.locate(resolve_directory, &from, &path).map_err(|error| reject_path(arg, &path, &error)).ok()
        });
        let file = call.field("file", |arg| relative_file(arg, &from));
        let target = call.field("target", |arg| arg.text());
        let args = call.field_or("args", Vec::new(), |arg| arg.entries(|_, value| value.text()));
        let text = call.field("text", |arg| arg.text());
        let secrets = call.field_or("secrets", Vec::new(), |arg| {
            arg.entries(|_, value| value.component("a call to secret()", super::secret::secret))
        });
        let (args, secrets) = (args.into_iter().collect(), secrets.into_iter().collect());
        let built = call.if_valid(Some(Dockerfile { context, text, file, target, args, secrets }));
        Outcome::component(built.map(|built| Component::Image(Image::Dockerfile(built))))
    },
};

pub(crate) static ARCHIVE: Function = Function {
    doc: FunctionDoc {
        name: "archive",
        summary: "An image for container() in a file, as `podman save`, `docker save` or Nix's `dockerTools` write it.",
        parameters: &[positional("path", "\"app.tar\"", "The file, relative to the calling file.")],
        example: "container(archive(\"app.tar\"))",
    },
    call: |call| {
        let from = call.site.call.filename().to_owned();
        let path = call.field("path", |arg| relative_file(arg, &from));
        Outcome::component(path.map(|archive| Component::Image(Image::Archive { archive })))
    },
};

pub(crate) static NODE_PATH: Function = Function {
    doc: FunctionDoc {
        name: "node_path",
        summary: "A host path to bind-mount into a container(). Requires user = \"root\" on the service.",
        parameters: &[
            positional("path", "\"/var/log\"", "The host path to mount."),
            optional("writable", "True", "False", "Mount it read-write."),
        ],
        example: "mounts = {\"/node/log\": node_path(\"/var/log\")}",
    },
    call: |call| {
        let path = call.field("path", |arg| arg.text());
        let writable = call.field_or("writable", false, |arg| arg.flag());
        Outcome::component(path.map(|path| Component::Mount(ContainerMount::Node { path, writable })))
    },
};

fn container(call: &mut Call<'_, '_>) -> Option<Box<Container>> {
    let image = call.field("image", image);
    let own_command = call.field("command", command);
    let entrypoint = call.field("entrypoint", command);
    let user = call.field("user", |arg| arg.text());
    let publish = call.field_or("publish", BTreeMap::new(), published);
    let host_network = call.field_or("network", false, |arg| arg.choice(&[("own", false), ("host", true)]));
    let mounts = call.field_or("mounts", Vec::new(), |arg| arg.entries(mount));
    let image_volumes = call.field_or("image_volumes", true, |arg| arg.flag());
    let image_port = call.field("image_port", |arg| arg.name());
    let tmpfs = call.field_or("tmpfs", Vec::new(), |arg| arg.items(|item| item.text()));
    let devices = call.field_or("devices", Vec::new(), |arg| arg.items(|item| item.text()));
    let init = call.field_or("init", false, |arg| arg.flag());
    let init_steps = call.field_or("init_steps", Vec::new(), tasks);
    let sidecars = call.field_or("sidecars", Vec::new(), tasks);
    let image_healthcheck = call.field_or("image_healthcheck", true, |arg| arg.flag());
    let options = container_options::read(call);
    let credentials = call.field("credentials", |arg| arg.component("a call to secret()", super::secret::secret));
    let is_vm = call.field_or("isolation", false, |arg| arg.choice(&[("namespaces", false), ("vm", true)]));
    let mut vm = vm_settings(call);
    vm.snapshot = call.field_or("snapshot", false, |arg| arg.flag());
    if !is_vm && vm != VmSettings::default() && call.broken.is_empty() {
        for name in ["vmm", "vcpus", "boot_timeout", "snapshot"] {
            let help = "add isolation = \"vm\", or remove the argument";
            call.field(name, |arg| arg.reject::<()>(format!("{name} only applies to VMs"), help.to_owned()));
        }
    }
    let (image, command) = image?;
    if !call.broken.is_empty() {
        return None;
    }
    Some(Box::new(Container {
        command: own_command.unwrap_or(command),
        entrypoint,
        user,
        host_network,
        publish,
        mounts: mounts.into_iter().collect(),
        image_volumes,
        image_port,
        tmpfs: tmpfs.into_iter().collect(),
        devices: devices.into_iter().collect(),
        init,
        options,
        ignore_healthcheck: !image_healthcheck,
        init_steps,
        sidecars,
        vm: is_vm.then_some(vm),
        credentials,
        ..Container::new(image)
    }))
}

/// Reads an image, and the command that comes with a closure.
fn image(arg: &Arg<'_, '_>) -> Option<(Image, Vec<String>)> {
    if let Some(name) = arg.value().unpack_str() {
        return Some((Image::Registry(name.to_owned()), Vec::new()));
    }
    arg.component("the name of an image, or archive(), dockerfile() or nix()", |component| match component {
        Component::Image(image) => Some((image, Vec::new())),
        Component::Run(Run::Nix { package, command, .. }) => Some((Image::Nix { nix: package }, command)),
        _ => None,
    })
}

fn mount(target: &str, arg: &Arg<'_, '_>) -> Option<ContainerMount> {
    match arg.value().unpack_str() {
        Some(path) if path.starts_with('/') && !target.starts_with('/') => {
            arg.reject("the path in the container comes first", format!("write {path:?}: {target:?}"))
        }
        Some(path) if path.starts_with(['/', '.']) => {
            let function = if path.starts_with('/') { "node_path" } else { "directory" };
            arg.reject("a string here must be a volume name", format!("write {function}({path:?})"))
        }
        Some(_) => arg.name().map(|volume| ContainerMount::Volume(VolumeMount::new(volume))),
        None => arg.component(
            "the name of a volume, or mount(), bind(), scratch(), directory(), fetch() or node_path()",
            |made| match made {
                Component::Package(package) => Some(ContainerMount::Package { package }),
                Component::Mount(mount) => Some(mount),
                _ => None,
            },
        ),
    }
}

/// Reads the path of a file, which is relative to the file `from`. Returns it relative to the directory of the first file.
pub(super) fn relative_file(arg: &Arg<'_, '_>, from: &str) -> Option<String> {
    let path = arg.text()?;
    arg.session.locate(resolve, from, &path).map_err(|error| reject_path(arg, &path, &error)).ok()
}

pub(super) fn reject_path(arg: &Arg<'_, '_>, path: &str, error: &dyn std::fmt::Display) {
    let help = "use a path inside the project directory";
    arg.reject::<()>(format!("cannot use {path:?}: {error}"), help.to_owned());
}
