use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use icefield_spec::{Bytes, Container, ContainerTask, Image, Name, Run, Stop, StopSignal, StopTarget};
use serde::{Deserialize, Serialize};

use super::hook::ContainerNetwork;
use super::mount_setup::MountSetup;
use super::mounts::Mounts;
use super::one_off::OneOffSpec;
use super::options;
use crate::StartError;
use crate::driver::exec::expand_variables;
use crate::driver::sandbox::{self, ImageSettings, NodeImage, Podman, text};
use crate::driver::{DriverHost, DriverSpec, Launch, built_closure};

/// The memory overhead of the monitor, Podman and networking.
const MEMORY_OVERHEAD: Bytes = Bytes::new(128 << 20);

/// The place of `catatonit` in a container with `--init`. With `-P`, it only waits.
const PAUSE_PROGRAM: &str = "/run/podman-init";

/// The settings of one run of a replica's containers.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ContainerSpec {
    pub(super) podman: Podman,
    /// The container that holds the shared namespaces, if there are init steps or sidecars.
    pub(super) pause: Option<ContainerRun>,
    pub(super) init_steps: Vec<ContainerRun>,
    pub(super) sidecars: Vec<ContainerRun>,
    pub(super) main: ContainerRun,
    /// The container for a command of `icefield run`; `None` for a NixOS system.
    pub(super) one_off: Option<OneOffSpec>,
    /// The replica's own network, if it has one.
    pub(super) network: Option<ContainerNetwork>,
    pub(super) mounts: MountSetup,
    pub(super) nice: u8,
    /// The host UID of the container's root user, if its init process is systemd.
    pub(super) systemd_user: Option<u32>,
}

impl ContainerSpec {
    /// Returns the container that starts first. All others join its namespaces.
    pub(super) fn first(&self) -> &ContainerRun {
        self.pause.as_ref().unwrap_or(&self.main)
    }
}

/// The settings of one container.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ContainerRun {
    /// The container name, unique per run.
    pub(super) name: String,
    /// The name of the task, for a sidecar or an init step.
    pub(super) task: Option<Name>,
    /// The plain variables of a task. Those of the main container are in the launch spec.
    pub(super) variables: BTreeMap<String, String>,
    /// The options of `podman run`, except those for the network, the variables, the streams and the cgroups.
    pub(super) options: Vec<String>,
    /// The image, or `--rootfs` with a directory. The program's arguments follow.
    pub(super) image: Vec<String>,
    pub(super) stop: Stop,
    pub(super) tty: bool,
    pub(super) stdin_open: bool,
}

impl ContainerRun {
    /// Returns the name for messages.
    pub(super) fn label(&self) -> &str {
        self.task.as_ref().map_or(&self.name, Name::as_str)
    }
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
    let container = launch.unit.run.containers().next();
    let mut image = None;
    let mut mounts = Mounts::new(host, launch);
    let mut root = match &launch.unit.run {
        Run::Nixos(_) => super::nixos::root(host, launch, &mounts.nix_store())?,
        Run::Container(container) => match container.image {
            Image::Nix { .. } => closure_root(host, launch, container, &mounts.nix_store())?,
            _ => image_root(image.insert(NodeImage::of(host, launch.unit, launch.system)?), launch, container)?,
        },
        _ => return Err(StartError::permanent("the unit is not a container")),
    };
    let closure = root.closure.take();
    let root_words = root.image.clone();
    if launch.incarnation.held && container.is_some() {
        root.arguments = vec![PAUSE_PROGRAM.into(), "-P".into()];
        root.options.push("--init".into());
    }
    let mut main = container_run(host, launch, root)?;
    main.options.extend(mounts.add(container, image.as_ref())?);
    let own_options = main.options.clone();
    let mut tasks = Vec::new();
    for task in launch.unit.run.tasks() {
        let run = task_run(host, launch, task, &mut mounts);
        tasks.push(
            run.map_err(|error| StartError { message: format!("task {}: {}", task.name, error.message), ..error })?,
        );
    }
    let pause = if tasks.is_empty() { None } else { Some(pause_run(launch, &podman)?) };
    for run in tasks.iter_mut().chain([&mut main]) {
        run.options.extend(options::extra_hosts(container));
        run.options.extend(match &pause {
            Some(pause) => options::join_namespaces(launch, &pause.name),
            None => options::create_namespaces(launch),
        });
    }
    let sidecars = tasks.split_off(container.map_or(0, |container| container.init_steps.len()));
    tasks.retain(|_| !launch.incarnation.held);
    let mut one_off = None;
    if let Some(container) = container {
        let mut options = own_options;
        options.retain(|option| option != "--init" && !option.starts_with("--entrypoint="));
        options.extend(options::extra_hosts(Some(container)));
        options.extend(options::join_namespaces(launch, &pause.as_ref().unwrap_or(&main).name));
        // So the kernel ends it with the main container, and it never uses volumes that the replica has released.
        options.push(format!("--pid=container:{}", main.name));
        let settings = image.map(|image| image.settings()).transpose().map_err(StartError::retryable)?;
        let entrypoint = settings.unwrap_or_default().entrypoint(launch, container)?;
        let run =
            ContainerRun { name: format!("{}_run", main.name), options, image: root_words, ..ContainerRun::default() };
        one_off = Some(OneOffSpec { run, entrypoint });
    }
    let settings = ContainerSpec {
        podman,
        pause,
        init_steps: tasks,
        sidecars,
        main,
        one_off,
        network: ContainerNetwork::of(host, launch)?,
        mounts: mounts.finish(),
        nice: launch.unit.process.nice,
        systemd_user: if container.is_none() { launch.account.map(|account| account.uid) } else { None },
    };
    sandbox::build_spec(host, launch, closure, MEMORY_OVERHEAD, &settings)
}

fn container_name(launch: &Launch<'_>) -> String {
    format!("{}-{}", launch.id.file_name(), launch.run)
}

/// Returns the settings of the unit's container, without its mounts and namespaces.
fn container_run(host: &DriverHost, launch: &Launch<'_>, mut root: Root) -> Result<ContainerRun, StartError> {
    let container = launch.unit.run.containers().next();
    // The whole command is given as the entry point, so that Podman adds nothing of the image's own.
    let program = serde_json::Value::from(root.arguments.drain(..1).collect::<Vec<_>>());
    let mut run = ContainerRun {
        name: container_name(launch),
        options: vec![format!("--entrypoint={program}")],
        image: [root.image, root.arguments].concat(),
        // Images expect the stop signal to go only to PID 1.
        stop: launch.unit.stop.unwrap_or(Stop { signal: root.stop_signal, to: StopTarget::Main }),
        ..ContainerRun::default()
    };
    run.options.extend(root.options);
    run.options.extend(options::user(launch, container));
    run.options.extend(options::process(launch)?);
    if let Some(container) = container {
        run.options.extend(options::capabilities(container, &launch.unit.process));
        run.options.extend(container.init.then(|| "--init".to_owned()));
        run.options.extend(host.separates_users.then(|| "--security-opt=no-new-privileges".to_owned()));
        run.tty = container.options.tty;
        run.stdin_open = container.options.stdin_open;
    }
    Ok(run)
}

fn task_run(
    host: &DriverHost,
    replica: &Launch<'_>,
    task: &ContainerTask,
    mounts: &mut Mounts<'_>,
) -> Result<ContainerRun, StartError> {
    let mut variables = replica.variables.clone();
    variables.retain(|name, _| !replica.unit.env.contains_key(name));
    let values = expand_variables(replica, &task.env.values().cloned().collect::<Vec<_>>())?;
    variables.extend(task.env.keys().cloned().zip(values));
    let unit = task.as_unit(replica.unit);
    let launch = Launch { unit: &unit, variables: &variables, ..*replica };
    let image = NodeImage::of_container(host, &task.container, launch.system)?;
    let mut run = container_run(host, &launch, image_root(&image, &launch, &task.container)?)?;
    run.options.extend(mounts.add(Some(&task.container), Some(&image))?);
    Ok(ContainerRun { name: format!("{}.{}", run.name, task.name), task: Some(task.name.clone()), variables, ..run })
}

/// Returns a container that only waits. Like the infra container of a Podman pod it runs `catatonit -P`, which `--init` mounts.
fn pause_run(launch: &Launch<'_>, podman: &Podman) -> Result<ContainerRun, StartError> {
    let own = ["--init", &format!("--entrypoint={PAUSE_PROGRAM}"), "--cap-drop=all"].map(str::to_owned).to_vec();
    Ok(ContainerRun {
        name: format!("{}_pause", container_name(launch)),
        options: [own, options::create_namespaces(launch), options::rlimits(BTreeMap::new())?].concat(),
        image: [empty_root(podman), vec!["-P".to_owned()]].concat(),
        ..ContainerRun::default()
    })
}

pub(super) fn empty_root(podman: &Podman) -> Vec<String> {
    vec!["--rootfs".into(), format!("{}:O", podman.directory.join("empty").display())]
}

fn image_root(image: &NodeImage, launch: &Launch<'_>, container: &Container) -> Result<Root, StartError> {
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

/// Returns the root of a program that Nix has built.
fn closure_root(
    host: &DriverHost,
    launch: &Launch<'_>,
    container: &Container,
    store: &Path,
) -> Result<Root, StartError> {
    /// Programs from nixpkgs expect the system's CA certificates here.
    const CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
    let closure = built_closure(launch.unit, launch.system)?;
    let mut arguments = ImageSettings::default().arguments(launch, container)?;
    if arguments[0].contains('/') {
        arguments[0] = text(&Path::new(closure.as_str()).join(&arguments[0]));
    }
    let mut root = super::closure::root(host, closure, store, arguments)?;
    root.options.extend((!launch.variables.contains_key("PATH")).then(|| format!("--env=PATH={closure}/bin")));
    root.options.extend((!container.tmpfs.contains("/tmp")).then(|| "--tmpfs=/tmp:mode=1777".to_owned()));
    let mut declared = container.mounts.keys().chain(launch.unit.files.keys());
    if !declared.any(|path| Path::new(CA_BUNDLE).starts_with(path))
        && let Ok(bundle) = std::fs::canonicalize(CA_BUNDLE)
    {
        root.options.push(bind(&bundle, CA_BUNDLE, "ro"));
    }
    Ok(root)
}

pub(super) fn bind(from: &Path, to: &str, how: &str) -> String {
    format!("--volume={}:{to}:{how}", from.display())
}
