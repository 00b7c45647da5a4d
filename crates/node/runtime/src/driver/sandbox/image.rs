use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_cache::Hash;
use icefield_spec::{Container, ImageFiles, Revision, StopSignal, StorePath, Unit};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Draft, Podman, regular_file, run_tool, run_tool_with_disk_guard};
use crate::StartError;
use crate::context::Context as _;
use crate::data::record::{self, Durability};
use crate::data::trash::delete_or_warn;
use crate::driver::exec::expand_variables;
use crate::driver::{DriverHost, Launch, not_built};

/// The maximum size of an image config, in bytes.
const MAX_CONFIG_BYTES: u64 = 4 << 20;
/// The maximum uncompressed image size, in bytes.
const MAX_IMAGE_BYTES: u64 = 32 << 30;
/// The timeout for unpacking an image.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1_800);

/// An image whose packages are on this node.
pub(crate) struct NodeImage {
    /// The name of all artifacts derived from the image; see [`is_orphaned`].
    pub(crate) name: String,
    config: PathBuf,
    layers: Vec<PathBuf>,
}

/// The hexadecimal digest and the size in bytes of each layer that Podman got, by the file that it was made from.
type CleanLayers = BTreeMap<PathBuf, (String, u64)>;

/// The execution parameters of an OCI image config.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ImageSettings {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    pub(crate) env: Option<Vec<String>>,
    pub(crate) user: Option<String>,
    pub(crate) working_dir: Option<String>,
    stop_signal: Option<String>,
}

/// True if a file whose name is `PACKAGE.ANYTHING` is not needed any more, because that package is gone.
pub(crate) fn is_orphaned(host: &DriverHost, name: &str) -> bool {
    name.split_once('.').is_some_and(|(package, _)| !host.dirs.packages().path(package).exists())
}

impl NodeImage {
    /// Returns the image of a unit's main container on nodes of `system`.
    pub(crate) fn of(host: &DriverHost, unit: &Unit, system: &str) -> Result<Self, StartError> {
        Self::of_container(host, unit.run.containers().next().ok_or_else(|| not_built(system))?, system)
    }

    /// Returns the image of a container on nodes of `system`.
    pub(crate) fn of_container(host: &DriverHost, container: &Container, system: &str) -> Result<Self, StartError> {
        let files = container.stored.as_ref().and_then(|stored| stored.systems.get(system));
        let files = files.ok_or_else(|| not_built(system))?;
        let blob = |path: &StorePath| host.dirs.packages().path(path.base_name()).join(ImageFiles::BLOB_FILE_NAME);
        Ok(Self {
            name: format!("{}.{}", files.config.base_name(), Revision::of(files)),
            config: blob(&files.config),
            layers: files.layers.iter().map(blob).collect(),
        })
    }

    /// Returns the image's Podman tag.
    pub(crate) fn tag(&self) -> String {
        tag(&self.name)
    }

    pub(crate) fn settings(&self) -> io::Result<ImageSettings> {
        let settings = Option::<ImageSettings>::deserialize(&self.read_config()?["config"]);
        Ok(settings.context("read the container image's configuration")?.unwrap_or_default())
    }

    /// Unpacks the image into Podman's storage, unless it is there.
    pub(crate) fn load(&self, podman: &Podman) -> io::Result<()> {
        let record = podman.images().join(&self.name);
        let Some(draft) = Draft::of_missing(&record)? else { return Ok(()) };
        let (id, layers) =
            self.write_layout(&draft.directory().join(&self.name), podman).context("unpack its image")?;
        podman.change_images(|| {
            let mut pull = podman.command();
            // A killed Podman leaves its copies of the layers there.
            pull.env("TMPDIR", draft.directory());
            // Podman 4 names the image after the path. Podman 5 gives it no name.
            pull.current_dir(draft.directory()).args(["pull", "--quiet", &format!("oci:{}", self.name)]);
            let pulled = run_tool_with_disk_guard(&podman.directory, &mut pull, LOAD_TIMEOUT)
                .and_then(|()| run_tool(podman.command().args(["tag", &id.hex(), &self.tag()]), Podman::TIMEOUT));
            if pulled.is_err() {
                // This also deletes any partial layer that a killed Podman has left in its storage.
                let _ = run_tool(podman.command().args(["rmi", "--ignore", &id.hex()]), Podman::TIMEOUT);
            }
            pulled.context("unpack its image")?;
            record::write(&record, &layers, Durability::ThisBoot).map_err(io::Error::other)
        })
    }

    /// Removes the image from Podman's storage.
    pub(crate) fn unload(&self, podman: &Podman) {
        unload(podman, &self.name);
    }

    /// Returns the same image under a name that no container uses, so that it can be unloaded at any time. It shares the layers.
    pub(crate) fn private_copy(&self) -> Self {
        Self { name: format!("{}.copy", self.name), config: self.config.clone(), layers: self.layers.clone() }
    }

    /// Removes the images from Podman's storage whose packages are gone.
    pub(crate) fn unload_unused(host: &DriverHost) {
        let Some(podman) = Podman::find(&host.dirs) else { return };
        let names = Draft::sweep(&podman.images()).into_iter().filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| is_orphaned(host, name)).for_each(|name| unload(&podman, &name));
    }

    fn read_config(&self) -> io::Result<Value> {
        let mut text = Vec::new();
        File::open(regular_file(self.config.clone())?)?.take(MAX_CONFIG_BYTES).read_to_end(&mut text)?;
        let config = serde_json::from_slice::<serde_json::Map<String, Value>>(&text);
        Ok(config.context("read the container image's configuration")?.into())
    }

    /// Writes an OCI image layout to `directory`. Returns the id that Podman will give the image, and its layers.
    ///
    /// Podman reads an image with the agent's permissions, so it gets only cleaned layers and the settings that it needs. It does
    /// not open the layers that it has, so those are left out: a new release costs only what it has changed.
    fn write_layout(&self, directory: &Path, podman: &Podman) -> io::Result<(Hash, CleanLayers)> {
        let blobs = directory.join("blobs/sha256");
        fs::create_dir_all(&blobs)?;
        let describe = |kind: &str, digest: &str, size: u64| json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": format!("sha256:{digest}"), "size": size});
        let write = |kind: &str, value: &Value| {
            let text = value.to_string();
            let hash = Hash::of(text.as_bytes());
            fs::write(blobs.join(hash.hex()), &text).map(|()| (hash, describe(kind, &hash.hex(), text.len() as u64)))
        };
        let mut layers = Vec::new();
        let mut capacity = MAX_IMAGE_BYTES;
        let records = Draft::sweep(&podman.images()).into_iter().map(|entry| entry.path());
        let known: CleanLayers =
            records.filter_map(|path| record::read_or_warn::<CleanLayers>(&path)).flatten().collect();
        let mut own = CleanLayers::new();
        for layer in &self.layers {
            let (digest, size) = known.get(layer).cloned().map_or_else(|| clean_layer(layer, &blobs, capacity), Ok)?;
            layers.push(describe("layer.v1.tar", &digest, size));
            own.insert(layer.clone(), (digest, size));
            capacity = capacity.saturating_sub(size);
        }
        let given = self.read_config()?;
        let settings = self.settings()?;
        // Without `=`, an entry would import variables of Podman's own environment.
        let env: Vec<&String> = settings.env.iter().flatten().filter(|entry| entry.contains('=')).collect();
        let config = json!({
            // Podman identifies an image by its config digest, which must be unique.
            "author": self.name,
            "architecture": given["architecture"],
            "os": "linux",
            "config": {"Env": env, "User": settings.user, "WorkingDir": settings.working_dir, "Volumes": given["config"]["Volumes"]},
            "rootfs": {"type": "layers", "diff_ids": layers.iter().map(|layer| &layer["digest"]).collect::<Vec<_>>()},
        });
        let (id, config) = write("config.v1+json", &config)?;
        let (_, manifest) =
            write("manifest.v1+json", &json!({"schemaVersion": 2, "config": config, "layers": layers}))?;
        fs::write(directory.join("index.json"), json!({"schemaVersion": 2, "manifests": [manifest]}).to_string())?;
        fs::write(directory.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#)?;
        Ok((id, own))
    }
}

/// Writes the cleaned form of a layer to the directory `blobs`. Returns its digest and its size, which is at most `capacity` bytes.
fn clean_layer(layer: &Path, blobs: &Path, capacity: u64) -> io::Result<(String, u64)> {
    let draft = blobs.join("layer");
    let from = BufReader::new(File::open(regular_file(layer.to_owned())?)?);
    let to = BufWriter::with_capacity(1 << 20, SpaceLimitedFile { file: File::create(&draft)?, disk: blobs });
    icefield_archive::clean_layer(from, to, capacity)?;
    let hash = Hash::read(File::open(&draft)?)?;
    let size = fs::metadata(&draft)?.len();
    fs::rename(&draft, blobs.join(hash.hex()))?;
    Ok((hash.hex(), size))
}

/// A file writer that fails before the file system of `disk` fills up.
struct SpaceLimitedFile<'a> {
    file: File,
    disk: &'a Path,
}

impl Write for SpaceLimitedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        icefield_fs::check_room(self.disk, 0)?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn tag(name: &str) -> String {
    format!("localhost/{name}")
}

fn unload(podman: &Podman, name: &str) {
    let removed = podman.change_images(|| {
        run_tool(podman.command().args(["rmi", "--ignore", &tag(name)]), Podman::TIMEOUT)?;
        delete_or_warn(&podman.images().join(name));
        Ok(())
    });
    // It fails while a container uses the image.
    if let Err(error) = removed {
        tracing::debug!(%error, name, "cannot remove an image; will retry");
    }
}

impl ImageSettings {
    /// Returns the container's own entry point, or else the image's.
    pub(crate) fn entrypoint(&self, launch: &Launch<'_>, container: &Container) -> Result<Vec<String>, StartError> {
        match &container.entrypoint {
            Some(own) => expand_variables(launch, own),
            None => Ok(self.entrypoint.clone().unwrap_or_default()),
        }
    }

    /// Resolves a container's entrypoint and arguments by Docker's rules.
    pub(crate) fn arguments(&self, launch: &Launch<'_>, container: &Container) -> Result<Vec<String>, StartError> {
        let entrypoint = self.entrypoint(launch, container)?;
        let command = match container.command.is_empty() && container.entrypoint.is_none() {
            true => self.cmd.clone().unwrap_or_default(),
            false => expand_variables(launch, &container.command)?,
        };
        let arguments = [entrypoint, command].concat();
        match arguments.is_empty() {
            true => Err(StartError::permanent("the image has no entrypoint or command; give container() a command")),
            false => Ok(arguments),
        }
    }

    /// Returns the image's `STOPSIGNAL`, or SIGTERM if that signal is not supported.
    pub(crate) fn stop_signal(&self) -> StopSignal {
        let requested = self.stop_signal.as_deref().unwrap_or_default().to_ascii_uppercase();
        let is_wanted = |word: &str, signal: StopSignal| {
            requested.trim_start_matches("SIG") == word
                || requested == crate::process::signal_number(signal).as_raw().to_string()
        };
        let found = StopSignal::ALL.into_iter().find(|(word, signal)| is_wanted(word, *signal));
        found.map(|(_, signal)| signal).unwrap_or_default()
    }
}
