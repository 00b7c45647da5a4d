//! Builds images with the user's Podman, and imports its `localhost/…` images.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;
use std::{fs, io};

use icefield_command::CommandError;
use icefield_process::{Run, SHORT};
use icefield_registry::Endpoint;
use icefield_spec::{Dockerfile, ImageReference, StoredImage};
use rustix::fs::Access;

use super::base_images::{newest_feature, rename_images};
use super::layout::read_layout;
use super::manifest::architecture;
use super::store::ImageStore;
use super::{ImageSources, build_cache, secrets};
use crate::packages::within;

/// The number of trailing lines of Podman output included in an error.
const MAX_ERROR_LINES: usize = 12;
/// The maximum number of files of a build that `icefield dev` watches.
const MAX_WATCHED_FILES: usize = 5_000;

/// Builds an image for each system type of the store. Podman's cache makes that quick if nothing has changed.
pub(super) fn build(
    store: &ImageStore<'_>,
    dockerfile: &Dockerfile,
    sources: &ImageSources<'_>,
    watched: &mut Vec<PathBuf>,
) -> Result<StoredImage, CommandError> {
    watched.extend(dockerfile.context.iter().chain(&dockerfile.file).map(|path| sources.directory.join(path)));
    let empty = store.scratch()?;
    let context = match &dockerfile.context {
        Some(context) => within(sources.directory, context).inspect(|context| watched.extend(files_under(context)))?,
        None => empty.path().to_owned(),
    };
    let title = dockerfile.context.as_deref().unwrap_or("a Dockerfile's text");
    let failed = |error: &io::Error| failure(format!("cannot build the image of {title}"), error);
    let (file, text) = read(dockerfile, sources.directory).map_err(|error| failed(&error))?;
    check_version(&text).map_err(|error| failed(&error))?;
    let mirror = sources.mirror.map(str::parse::<Endpoint>).transpose().map_err(io::Error::other)?;
    let build_for = |system: &String| {
        let scratch = store.scratch()?;
        let id = scratch.path().join("id");
        let mut registries = None;
        if let Some(mirror) = mirror.as_ref().filter(|mirror| !mirror.has_tls()) {
            // `--tls-verify=false` would apply to all registries.
            let file = registries.insert(scratch.path().join("registries.conf"));
            fs::write(file, format!("[[registry]]\nlocation = {:?}\ninsecure = true\n", mirror.location()))?;
        }
        let podman = || {
            let mut podman = Command::new("podman");
            podman.arg("--log-level=error").envs(registries.iter().map(|file| ("CONTAINERS_REGISTRIES_CONF", file)));
            podman
        };
        let mut command = podman();
        // The OCI format has neither HEALTHCHECK nor SHELL.
        command.args(["build", "--format=docker", "--layers", "--iidfile"]).arg(&id);
        command.args(secrets::options(dockerfile, &text, sources.secrets, scratch.path())?);
        let copy = scratch.path().join("Dockerfile");
        // With `--platform`, Podman asks the registry at each build. Without, it takes a cached image of any architecture.
        let mut needs_platform = architecture(system) != architecture(std::env::consts::ARCH);
        let mut bases = BTreeSet::new();
        let qualified = |name: &str| {
            let name = qualify(name, mirror.as_ref())?;
            needs_platform |= cached_architecture(&name).is_some_and(|cached| cached != architecture(system));
            bases.insert(name.clone());
            Some(name)
        };
        fs::write(&copy, rename_images(&text, &build_arguments(dockerfile, system), qualified))?;
        command.arg("--file").arg(copy);
        let platform = format!("--platform=linux/{}", architecture(system));
        command.args(needs_platform.then_some(&platform));
        let beside = |file: &PathBuf| ["dockerignore", "containerignore"].map(|end| file.with_added_extension(end));
        if let Some(file) = file.iter().flat_map(beside).find(|file| file.is_file()) {
            command.arg("--ignorefile").arg(file);
        }
        // Podman 5.4 ignores `build --pull=newer`.
        for name in bases.iter().filter(|name| sources.pins.is_update && !name.starts_with("localhost/")) {
            run(podman().args(["pull", "--quiet", &platform, name]), sources)?;
        }
        command.args(dockerfile.target.iter().map(|target| format!("--target={target}")));
        command.args(dockerfile.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        // Podman 5 opens a file of `RUN --mount` for writing, and the source of a push is read-only.
        if text.contains("--mount") && rustix::fs::access(&context, Access::WRITE_OK).is_err() {
            let writable = scratch.path().join("context");
            run(Command::new("cp").args(["-RP", "--preserve=mode"]).arg(&context).arg(&writable), sources)?;
            command.arg(writable);
        } else {
            command.arg(&context);
        }
        run(&mut command, sources)?;
        export(store, fs::read_to_string(id)?.trim(), sources)
    };
    sources.listener.note(&format!("building the image of {title} …"));
    let built = store.systems.iter().map(build_for).collect::<io::Result<Vec<_>>>().and_then(|images| {
        let digest = images.first().map(|image| image.digest.clone()).unwrap_or_default();
        let health = images.first().and_then(|image| image.health.clone());
        store.assemble(digest, images.into_iter().flat_map(|image| image.systems).collect::<BTreeMap<_, _>>(), health)
    });
    built.map_err(|error| {
        let failure = failed(&error);
        match store.systems.iter().find(|system| !can_execute(system)) {
            Some(system) => failure.hint(format!(
                "RUN for the {system} nodes needs emulation (Debian: apt install qemu-user-static); or exclude them with `require`"
            )),
            None => failure,
        }
    })
}

/// True if this machine runs programs of `system`, natively or in QEMU.
fn can_execute(system: &str) -> bool {
    architecture(system) == architecture(std::env::consts::ARCH)
        || Path::new(&format!("/proc/sys/fs/binfmt_misc/qemu-{}", system.trim_end_matches("-linux"))).exists()
}

/// Returns the path of a Dockerfile, if it has one, and its text.
pub(super) fn read(dockerfile: &Dockerfile, project: &Path) -> io::Result<(Option<PathBuf>, String)> {
    if let Some(text) = &dockerfile.text {
        return Ok((None, text.clone()));
    }
    let context = dockerfile.context.as_deref().unwrap_or(".");
    let mut defaults = ["Containerfile", "Dockerfile"].map(|name| format!("{context}/{name}")).into_iter();
    let file = dockerfile.file.clone().or_else(|| defaults.find(|file| project.join(file).is_file()));
    let file = file.ok_or_else(|| io::Error::other("the directory has no Dockerfile"))?;
    let file =
        within(project, &file).map_err(|error| io::Error::other(error.lines().collect::<Vec<_>>().join("\n")))?;
    let text = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
    Ok((Some(file), text))
}

/// Fails if Podman is too old for a Dockerfile. It would say so only at that step, or take it for another error.
fn check_version(dockerfile: &str) -> io::Result<()> {
    let Some((needed, feature)) = newest_feature(dockerfile) else { return Ok(()) };
    // Without Podman, the build says what to install.
    let Ok(output) = Run::new(Command::new("podman").arg("--version"), SHORT).output() else { return Ok(()) };
    let output = String::from_utf8_lossy(&output.stdout);
    let found = output.split_whitespace().last().unwrap_or_default();
    if found.split('.').map_while(|part| part.parse::<u32>().ok()).ge(needed) {
        return Ok(());
    }
    let [major, minor] = needed;
    Err(io::Error::other(format!(
        "the Dockerfile has {feature}, which needs Podman {major}.{minor}, but this machine has {found}\n\
         Debian 12 has Podman 4.3, and Debian 13 has 5.4"
    )))
}

/// Returns the given `ARG`s, and those that every build has.
fn build_arguments(dockerfile: &Dockerfile, system: &str) -> BTreeMap<String, String> {
    let mut arguments = BTreeMap::new();
    for (prefix, system) in [("BUILD", std::env::consts::ARCH), ("TARGET", system)] {
        arguments.insert(format!("{prefix}OS"), "linux".into());
        arguments.insert(format!("{prefix}ARCH"), architecture(system).into());
        arguments.insert(format!("{prefix}PLATFORM"), format!("linux/{}", architecture(system)));
    }
    arguments.extend(dockerfile.args.clone());
    arguments
}

/// Returns the name under which Podman finds the image that Docker means by `name`; `None` if `name` itself will do.
fn qualify(name: &str, mirror: Option<&Endpoint>) -> Option<String> {
    let mut reference = name.parse::<ImageReference>().ok().filter(|reference| reference.registry != "localhost")?;
    // Podman keeps the user's own images under this name.
    let local = format!("localhost/{name}");
    if cached_architecture(&local).is_some() {
        return Some(local);
    }
    // Other registries may need a login, which a mirror does not have.
    if let Some(mirror) = mirror.filter(|_| reference.registry == ImageReference::DOCKER_HUB) {
        reference.registry = mirror.location().to_owned();
    }
    Some(reference.to_string())
}

/// Returns the OCI architecture of an image in Podman's storage; `None` if it is not there.
fn cached_architecture(name: &str) -> Option<String> {
    inspect(name, "{{.Architecture}}")
}

fn inspect(image: &str, template: &str) -> Option<String> {
    let inspect = ["image", "inspect", "--format", template, image];
    let output =
        Run::new(Command::new("podman").args(inspect), SHORT).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Imports an image from the user's Podman storage.
pub(super) fn import_local(
    store: &ImageStore<'_>,
    name: &str,
    sources: &ImageSources<'_>,
) -> Result<StoredImage, CommandError> {
    let id =
        run(Command::new("podman").args(["--log-level=error", "image", "inspect", "--format={{.Id}}", name]), sources);
    id.and_then(|id| export(store, &id, sources))
        .map_err(|error| failure(format!("cannot export {name} from Podman"), &error))
}

fn failure(message: String, error: &io::Error) -> CommandError {
    error.to_string().lines().fold(CommandError::new(message), |failure, line| failure.cause(line.to_owned()))
}

fn export(store: &ImageStore<'_>, id: &str, sources: &ImageSources<'_>) -> io::Result<StoredImage> {
    let id = id.trim_start_matches("sha256:");
    store.image(&("podman", id), || {
        let directory = store.scratch()?;
        let layout = directory.path().join("image");
        // Compressing a base image takes far longer than a cached build. Podman skips a layer if the layout has a file of its name.
        let diff_ids = diff_ids(id);
        let blobs = layout.join("blobs/sha256");
        fs::create_dir_all(&blobs)?;
        for known in diff_ids.iter().filter(|digest| store.find_blob(digest).is_some()) {
            fs::write(blobs.join(known.trim_start_matches("sha256:")), "")?;
        }
        let push = ["push", "--quiet", "--format=v2s2", id, "oci:image"];
        run(Command::new("podman").args(push).current_dir(directory.path()), sources)?;
        let image = read_layout(store, &layout)?;
        for files in image.systems.values().filter(|files| files.layers.len() == diff_ids.len()) {
            diff_ids.iter().zip(&files.layers).for_each(|(digest, package)| store.record_blob(digest, package));
        }
        Ok(image)
    })
}

/// Returns the digests of an image's uncompressed layers, lowest first; none if Podman does not tell them.
fn diff_ids(id: &str) -> Vec<String> {
    let listed = inspect(id, "{{range .RootFS.Layers}}{{.}} {{end}}").unwrap_or_default();
    listed.split_whitespace().filter(|word| ImageReference::is_digest(word)).map(str::to_owned).collect()
}

/// Runs Podman, and returns the last line of output. Errors include the tail of the output.
fn run(command: &mut Command, sources: &ImageSources<'_>) -> io::Result<String> {
    let running = Run::new(command, sources.timeout).merge_output().foreground().start();
    let running = running.map_err(|error| io::Error::other(format!("{error} (Debian: apt install podman)")))?;
    let mut last = VecDeque::new();
    let on_line = |line: String| {
        let line = secrets::redact(line.trim_end().to_owned(), sources.secrets);
        sources.steps.borrow_mut().extend(build_cache::step_in(&line).map(str::to_owned));
        // Podman writes a line with a hash for each step and each layer.
        if !line.starts_with("--> ") && !line.starts_with("Copying ") {
            sources.listener.on_output(&line);
            last.push_back(line);
            last.drain(..last.len().saturating_sub(MAX_ERROR_LINES));
        }
    };
    let may_go_on = || {
        if sources.listener.stop().load(Ordering::Relaxed) { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    };
    match running.follow(on_line, may_go_on) {
        Ok(output) if output.status.success() => return Ok(last.pop_back().unwrap_or_default()),
        Ok(_) => {}
        Err(_) => last.push_back("the build was terminated; raise --build-timeout if it needs more time".into()),
    }
    Err(io::Error::other(Vec::from(last).join("\n")))
}

/// Lists the non-hidden entries under `top`, breadth first.
fn files_under(top: &Path) -> Vec<PathBuf> {
    let mut found = vec![top.to_owned()];
    let mut at = 0;
    while let Some(path) = found.get(at)
        && found.len() < MAX_WATCHED_FILES
    {
        let entries = if path.is_symlink() { None } else { fs::read_dir(path).ok() };
        let entries = entries.into_iter().flatten().flatten();
        found.extend(
            entries
                .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
                .map(|entry| entry.path())
                .take(MAX_WATCHED_FILES),
        );
        at += 1;
    }
    found
}
