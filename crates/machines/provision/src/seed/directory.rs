use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::Seed;
use crate::system::{Context as _, read_small};

/// A directory with seeds, which only its owner can read.
///
/// ```text
/// known_hosts             the host keys of all machines, for SSH
/// NAME/seed.json          the seed, also for the systemd credential
/// NAME/user-data          the seed for a cloud
/// NAME/cidata.img         the seed as a volume
/// NAME/boot-word          the seed's URL, for the kernel's command line or the DMI serial number
/// NAME/spent              exists once the machine has joined by that URL
/// ```
#[derive(Debug, Clone)]
pub struct SeedDirectory {
    path: PathBuf,
}

impl SeedDirectory {
    /// The file with a seed's JSON.
    pub const JSON: &str = "seed.json";
    /// The file with a seed's volume.
    pub const VOLUME: &str = "cidata.img";
    const CONSUMED_MARKER: &str = "spent";

    /// Uses the seeds in the directory `path`, which need not exist yet.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the directory, and locks it against concurrent name allocation until the returned file is closed.
    ///
    /// # Errors
    /// The seed directory cannot be created.
    pub fn lock(&self) -> io::Result<File> {
        let directory =
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path).and_then(|()| File::open(&self.path));
        directory
            .and_then(|directory| directory.lock().map(|()| directory))
            .context(format_args!("use {}", self.path.display()))
    }

    /// Returns true if there is a seed of this name.
    pub fn has(&self, name: &str) -> bool {
        self.path.join(name).exists()
    }

    /// Atomically writes a seed in all formats. `url` is the seed server, if any.
    ///
    /// # Errors
    /// The seed is too large, there is one of this name already, or a file cannot be written.
    pub fn write(&self, name: &str, seed: &Seed, url: Option<&str>) -> io::Result<()> {
        let json = seed.to_json();
        if json.len() > Seed::MAX_SIZE {
            return Err(io::Error::other(format!(
                "the seed exceeds the limit of {} bytes; use fewer SSH keys",
                Seed::MAX_SIZE
            )));
        }
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
            let draft = tempfile::Builder::new().prefix(".").permissions(private()).tempdir_in(&self.path)?;
            let put = |file: &str, content: &[u8]| {
                File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(draft.path().join(file))?
                    .write_all(content)
            };
            put(Self::JSON, json.as_bytes())?;
            put("user-data", seed.cloud_user_data().as_bytes())?;
            put(Self::VOLUME, &seed.volume()?)?;
            if let Some(url) = url {
                put("boot-word", format!("{}\n", seed.kernel_parameter(url)).as_bytes())?;
            }
            fs::rename(draft.path(), self.path.join(name))?;
            let _ = draft.keep();
            self.record_host_key(name, seed)
        };
        write().context(format_args!("write the seed {}", self.path.join(name).display()))
    }

    fn record_host_key(&self, name: &str, seed: &Seed) -> io::Result<()> {
        let Some(key) = &seed.host_key else { return Ok(()) };
        let address = seed.network.as_ref().map(|network| format!(",{}", network.address.addr())).unwrap_or_default();
        let mut file = File::options()
            .create(true)
            .append(true)
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(self.path.join("known_hosts"))?;
        file.write_all(format!("{name}{address} {}\n", key.public).as_bytes())
    }

    /// Deletes a seed and its line in `known_hosts`, if there is one of this name.
    ///
    /// # Errors
    /// The seed cannot be deleted.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        let hosts = self.path.join("known_hosts");
        if let Ok(text) = fs::read_to_string(&hosts) {
            let others = text.split_inclusive('\n').filter(|line| line.split([',', ' ']).next() != Some(name));
            icefield_fs::write_public(&hosts, others.collect::<String>().as_bytes())?;
        }
        if self.has(name) { fs::remove_dir_all(self.path.join(name)) } else { Ok(()) }
    }

    /// Reads a seed; `None` if there is none of this name.
    ///
    /// # Errors
    /// The seed cannot be read, or is invalid.
    pub fn read(&self, name: &str) -> io::Result<Option<Seed>> {
        let path = self.path.join(name).join(Self::JSON);
        let seed = read_small(&path, Seed::MAX_SIZE)?.map(|json| Seed::parse(&json).map_err(io::Error::other));
        seed.transpose().context(format_args!("use {}", path.display()))
    }

    /// Returns the names of all seeds.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn names(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.path).context(format_args!("read {}", self.path.display()))?;
        let directories = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        Ok(directories
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| !name.starts_with('.'))
            .collect())
    }

    pub(super) fn is_consumed(&self, name: &str) -> bool {
        self.path.join(name).join(Self::CONSUMED_MARKER).exists()
    }

    pub(super) fn consume(&self, name: &str) -> io::Result<()> {
        icefield_fs::write_public(&self.path.join(name).join(Self::CONSUMED_MARKER), b"")
    }
}

fn private() -> fs::Permissions {
    std::os::unix::fs::PermissionsExt::from_mode(0o700)
}
