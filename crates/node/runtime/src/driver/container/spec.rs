use std::fs;
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::Handle;
use icefield_spec::{
    Bytes, Container, ContainerMount, Image, Limit, LimitedResource, Run, Stop, StopSignal, StopTarget,
};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

use crate::StartError;
use crate::accounts::ContainerIds;
use crate::driver::exec::expand_variables;
use crate::driver::sandbox::{
    self, ENDPOINTS_DIR, FILES_DIR, Forward, ImageSettings, NodeImage, Podman, VOLUMES_DIR, forwards, host_name,
    package_directory, text,
};
use crate::driver::{DriverHost, DriverSpec, Launch, built_closure};
use crate::network::resolver::Resolver;

/// The memory overhead of the monitor, Podman and networking.
const MEMORY_OVERHEAD: Bytes = Bytes::new(128 << 20);

/// The settings of one run of a container.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ContainerSpec {
    pub(super) podman: Podman,
    /// The container name, unique per run.
    pub(super) name: String,
    /// The options of `podman run`, except those for the network, the variables and the cgroups.
    pub(super) options: Vec<String>,
    /// The image, or `--rootfs` with a directory. The program's arguments follow.
    pub(super) image: Vec<String>,
    /// The container's own network, if it has one.
    pub(super) network: Option<ContainerNetwork>,
    pub(super) stop: Stop,
    pub(super) nice: u8,
    /// The host UID of the container's root user, if its init process is systemd.
    pub(super) systemd_user: Option<u32>,
}

/// The network settings of a container that does not use host networking.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ContainerNetwork {
    pub(super) forwards: Vec<Forward>,
    pub(super) resolver: Option<Resolver>,
    /// The command line of the shim.
    pub(super) shim: Vec<String>,
}

/// The root file system and the command of a container.
pub(super) struct Root {
    pub(super) image: Vec<String>,
    pub(super) arguments: Vec<String>,
    pub(super) options: Vec<String>,
    pub(super) stop_signal: StopSignal,
    pub(super) closure: Option<PathBuf>,
}

pub(super) fn build_spec(host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
    let podman = Podman::find(&host.dirs)
        .ok_or_else(|| StartError::retryable("Podman's runtime directory was deleted; restart the agent"))?;
    let (mut root, container) = match &launch.unit.run {
        Run::Nixos(_) => (super::nixos::root(host, launch)?, None),
        Run::Container(container) => match container.image {
            Image::Nix { .. } => (closure_root(host, launch, container, &podman)?, Some(&**container)),
            _ => (image_root(host, launch, container)?, Some(&**container)),
        },
        _ => return Err(StartError::permanent("the unit is not a container")),
    };
    // The whole command is given as the entry point, so that Podman adds nothing of the image's own.
    let program = serde_json::Value::from(root.arguments.drain(..1).collect::<Vec<_>>());
    let mut options = vec![format!("--entrypoint={program}"), format!("--hostname={}", host_name(launch))];
    options.extend(root.options);
    options.extend(user_options(launch, container));
    options.extend(process_options(launch)?);
    options.extend(replica_mounts(launch, container));
    if let Some(container) = container {
        options.extend(container.init.then(|| "--init".to_owned()));
        options.extend(host.separates_users.then(|| "--security-opt=no-new-privileges".to_owned()));
        options.extend(declared_mounts(host, launch, container)?);
    }
    let network = launch.unit.run.published_ports().map(|_| ContainerNetwork {
        forwards: forwards(launch),
        resolver: sandbox::resolver(host, launch),
        shim: host.shim.iter().map(|word| text(Path::new(word))).collect(),
    });
    let settings = ContainerSpec {
        podman,
        name: format!("{}-{}", launch.id.file_name(), launch.run),
        options,
        image: [root.image, root.arguments].concat(),
        network,
        // Images expect the stop signal to go only to PID 1.
        stop: launch.unit.stop.unwrap_or(Stop { signal: root.stop_signal, to: StopTarget::Main }),
        nice: launch.unit.process.nice,
        systemd_user: if container.is_none() { launch.account.map(|account| account.uid) } else { None },
    };
    sandbox::build_spec(launch, root.closure, MEMORY_OVERHEAD, &settings)
}

fn image_root(host: &DriverHost, launch: &Launch<'_>, container: &Container) -> Result<Root, StartError> {
    let image = NodeImage::of(host, launch.unit, launch.system)?;
    let settings = image.settings().map_err(StartError::retryable)?;
    // A volume that nobody has declared would be lost at the next start anyway.
    let volumes = if launch.unit.process.read_only_root { "tmpfs" } else { "ignore" };
    Ok(Root {
        image: vec!["--pull=never".into(), format!("--image-volume={volumes}"), image.tag()],
        arguments: settings.arguments(launch, container)?,
        options: Vec::new(),
        stop_signal: settings.stop_signal(),
        closure: None,
    })
}

/// Returns an empty root with the Nix store in it.
fn closure_root(
    host: &DriverHost,
    launch: &Launch<'_>,
    container: &Container,
    podman: &Podman,
) -> Result<Root, StartError> {
    let closure = built_closure(launch.unit, launch.system)?.as_str();
    let on_node = PathBuf::from(host.nix.physical_path(closure));
    let mut arguments = ImageSettings::default().arguments(launch, container)?;
    if arguments[0].contains('/') {
        arguments[0] = text(&Path::new(closure).join(&arguments[0]));
    }
    let mut options =
        vec![format!("--volume={}:{}:ro", host.nix.physical_directory().display(), host.nix.store_directory())];
    options.extend((!launch.variables.contains_key("PATH")).then(|| format!("--env=PATH={closure}/bin")));
    options.extend((!container.tmpfs.contains("/tmp")).then(|| "--tmpfs=/tmp:mode=1777".to_owned()));
    let image = vec!["--rootfs".into(), format!("{}:O", podman.directory.join("empty").display())];
    Ok(Root { image, arguments, options, stop_signal: StopSignal::Term, closure: Some(on_node) })
}

fn user_options(launch: &Launch<'_>, container: Option<&Container>) -> Vec<String> {
    let mut options = Vec::new();
    match (launch.account, container.and_then(|container| container.user.as_ref())) {
        (Some(account), user) if ContainerIds::HOST_ID_RANGE.contains(&account.uid) => {
            options.extend(["uid", "gid"].map(|id| format!("--{id}map=0:{}:{}", account.uid, ContainerIds::SIZE)));
            options.extend(user.iter().map(|user| format!("--user={user}")));
        }
        (Some(account), _) if !account.is_root() => options.push(format!("--user={}:{}", account.uid, account.gid)),
        (_, user) => options.extend(user.iter().map(|user| format!("--user={user}"))),
    }
    options
}

fn process_options(launch: &Launch<'_>) -> Result<Vec<String>, StartError> {
    let process = &launch.unit.process;
    let mut options: Vec<String> = process.groups.iter().map(|group| format!("--group-add={group}")).collect();
    options.extend(process.umask.map(|umask| format!("--umask={umask}")));
    options.extend(process.capabilities.iter().map(|capability| format!("--cap-add={}", capability.name())));
    options.extend(process.read_only_root.then(|| "--read-only".to_owned()));
    if let Some(workdir) = &process.workdir {
        let workdir = expand_variables(launch, std::slice::from_ref(workdir))?.concat();
        options.push(format!("--workdir={}", Path::new("/").join(workdir).display()));
    }
    // Podman would set these two higher than the agent's own, which are the operator's.
    let mut limits = process.limits.clone();
    let highest = |resource| getrlimit(resource).maximum;
    // Podman lowers its own limit to the number of PIDs, and may not be able to raise it again.
    let ids = fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|text| text.trim().parse().ok());
    let processes = highest(Resource::Nproc).into_iter().chain(ids).min();
    for (resource, own) in [(LimitedResource::Nofile, highest(Resource::Nofile)), (LimitedResource::Nproc, processes)] {
        limits.entry(resource).or_insert(own.map_or(Limit::Unlimited, Limit::AtMost));
    }
    for (resource, limit) in limits {
        crate::launch::check_limit(resource, limit).map_err(StartError::permanent)?;
        let number = if limit == Limit::Unlimited { "-1".to_owned() } else { limit.to_string() };
        options.push(format!("--ulimit={}={number}:{number}", resource.as_str()));
    }
    Ok(options)
}

pub(super) fn bind(from: &Path, to: &str, how: &str) -> String {
    format!("--volume={}:{to}:{how}", from.display())
}

/// Returns the options that mount the replica's volumes, files and endpoints.
fn replica_mounts(launch: &Launch<'_>, container: Option<&Container>) -> Vec<String> {
    let mut options = Vec::new();
    for (volume, directory) in launch.volumes {
        // `U` gives a new volume to the container's user. Later, the program decides who owns what.
        let is_new = fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none());
        let is_on_node = launch.unit.volumes[volume].source.is_host();
        let how = if is_new && is_on_node { "rw,nosuid,nodev,U" } else { "rw,nosuid,nodev" };
        let usual = format!("{VOLUMES_DIR}/{volume}");
        if container.is_none_or(|container| !container.mounts.contains_key(&usual)) {
            options.push(bind(directory, &usual, how));
        }
    }
    for path in launch.unit.files.keys() {
        // An absolute path replaces the directory.
        let target = Path::new(FILES_DIR).join(path);
        options.push(bind(&launch.files.join(path.trim_start_matches('/')), &text(&target), "ro"));
    }
    if !launch.unit.uses.is_empty() {
        options.push(bind(launch.endpoints, ENDPOINTS_DIR, "ro"));
    }
    options
}

fn declared_mounts(host: &DriverHost, launch: &Launch<'_>, container: &Container) -> Result<Vec<String>, StartError> {
    let mut options = Vec::new();
    for (target, mount) in &container.mounts {
        options.push(match mount {
            // Podman reads `passwd` and `group` there as the agent's user, and follows links to files and devices of the node.
            ContainerMount::Volume { .. } | ContainerMount::Package { .. }
                if host.separates_users && Path::new(target) == Path::new("/etc") =>
            {
                return Err(StartError::permanent(
                    "cannot mount /etc as a whole; mount a directory in it, or use files",
                ));
            }
            // The runtime trusts what it finds below /proc.
            ContainerMount::Volume { .. } | ContainerMount::Package { .. }
                if target == "/" || Path::new(target).starts_with("/proc") =>
            {
                return Err(StartError::permanent(format!("cannot mount over {target}")));
            }
            ContainerMount::Volume { volume } => bind(launch.volume(volume)?, target, "rw,nosuid,nodev"),
            ContainerMount::Package { package } => {
                let directory = package_directory(host, package).map_err(StartError::permanent)?;
                let inner = container.mounts.keys().chain(&container.tmpfs).chain(launch.unit.files.keys());
                check_mount_points(&directory, target, inner)?;
                bind(&directory, target, "ro")
            }
            ContainerMount::Node { path, writable } => {
                bind(Path::new(path), target, if *writable { "rw" } else { "ro" })
            }
        });
    }
    options.extend(container.tmpfs.iter().map(|path| format!("--tmpfs={path}:mode=1777")));
    options.extend(container.devices.iter().map(|path| format!("--device={path}")));
    Ok(options)
}

/// Fails if one of `targets` lies within the read-only `directory` mounted at `outer`, and has no mount point there.
fn check_mount_points<'a>(
    directory: &Path,
    outer: &str,
    targets: impl Iterator<Item = &'a String>,
) -> Result<(), StartError> {
    for target in targets {
        if let Ok(within) = Path::new(target).strip_prefix(outer)
            && Handle::open(directory)
                .and_then(|root| within.iter().try_fold(root, |parent, name| parent.child(name)))
                .is_err()
        {
            let within = within.display();
            return Err(StartError::permanent(format!(
                "cannot mount {target}: the directory at {outer} is read-only, and has no {within}; create an empty one in it"
            )));
        }
    }
    Ok(())
}
