//! Finds the machine's seed: its first-boot config with the join token.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_client::{Http, HttpOptions, read_body};
use icefield_fs::write_private;

use super::{Boot, BootError};
use crate::seed::{CREDENTIAL, SEED_FILE, Seed, SeedDirectory};
use crate::system::{Context as _, read_small};

/// The request timeout for the seed server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The locations where a machine looks for its seed.
#[derive(Debug)]
pub(super) struct SeedSources {
    /// The credential that systemd got by SMBIOS or fw_cfg.
    credential: Option<PathBuf>,
    /// The file that cloud-init writes.
    file: PathBuf,
    /// The copy in the agent's data directory, which is the only disk of a machine that boots by network.
    copy: PathBuf,
    /// The URL of the seed, and the seed's id at its end.
    url: Option<(String, String)>,
}

impl SeedSources {
    pub(super) fn of(boot: &Boot) -> Self {
        let named = [Path::new("/proc/cmdline"), &boot.dmi.join("product_serial")]
            .into_iter()
            .find_map(|path| seed_url(&String::from_utf8(read_small(path, 64 << 10).ok()??).ok()?));
        Self {
            credential: boot.seed.is_none().then(|| Path::new("/run/credentials/@system").join(CREDENTIAL)),
            file: boot.seed.clone().unwrap_or_else(|| SEED_FILE.into()),
            copy: boot.data.join(SeedDirectory::JSON),
            url: named,
        }
    }

    /// Returns the seed, fetching it if cloud-init is absent or gave up before the network was up.
    pub(super) async fn find(&self) -> Result<Seed, BootError> {
        if let Some(seed) = self.credential.as_deref().map(read).transpose()?.flatten() {
            return Ok(seed);
        }
        let Some((url, id)) = &self.url else {
            return read(&self.file)
                .transpose()
                .or_else(|| read(&self.copy).transpose())
                .ok_or(BootError::NoSeed)?
                .map_err(Into::into);
        };
        match [&self.file, &self.copy].into_iter().find_map(|path| read(path).ok()?.filter(|seed| seed.id == *id)) {
            Some(seed) => Ok(seed),
            None => Ok(fetch(url).await.context("fetch the seed")?),
        }
    }

    /// Saves a copy of the seed after joining, then tells the seed server to stop serving it. That server may be gone, so a failure to
    /// reach it is only logged.
    pub(super) async fn consume(&self, seed: &Seed) -> io::Result<()> {
        write_private(&self.copy, seed.to_json().as_bytes()).context("save the seed")?;
        let Some((url, _)) = &self.url else { return Ok(()) };
        if let Err(error) = Http::new(HttpOptions::default(), None).client().delete(url).timeout(TIMEOUT).send().await {
            tracing::warn!("cannot notify the seed server that this machine has joined: {}", error.without_url());
        }
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<Option<Seed>> {
    let seed = read_small(path, Seed::MAX_SIZE)?.map(|json| Seed::parse(&json).map_err(io::Error::other));
    seed.transpose().context(format_args!("use the seed {}", path.display()))
}

async fn fetch(url: &str) -> io::Result<Seed> {
    let http = Http::new(HttpOptions::default(), None).client();
    let get = async {
        let response = http.get(format!("{url}{}", SeedDirectory::JSON)).timeout(TIMEOUT).send().await?;
        read_body(response.error_for_status()?, Seed::MAX_SIZE).await
    };
    // The URL is a secret.
    let json = get.await.map_err(|error| io::Error::other(error.without_url()))?;
    Seed::parse(&json).map_err(io::Error::other)
}

/// Returns the URL and the id in a string with [`Seed::kernel_parameter`]; `None` if it has no URL of a seed.
fn seed_url(text: &str) -> Option<(String, String)> {
    let word = text
        .split_whitespace()
        .map(|word| word.trim_matches(['"', '\'']))
        .find(|word| word.starts_with("ds=nocloud"))?;
    let url = word.split(';').find_map(|part| part.strip_prefix("s=").or_else(|| part.strip_prefix("seedfrom=")))?;
    let id = url.strip_prefix("http://")?.strip_suffix('/')?.rsplit_once('/')?.1;
    Seed::is_id(id).then(|| (url.to_owned(), id.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::tests::sample;

    #[test]
    fn the_url_is_found_among_other_words() {
        let seed = sample(None, b"a");
        let word = seed.kernel_parameter("http://10.0.0.1:7780/");
        let expected = Some((format!("http://10.0.0.1:7780/{}/", seed.id), seed.id.clone()));
        for text in [format!("{word}\n"), format!("ro \"{word}\" quiet")] {
            assert_eq!(seed_url(&text), expected);
        }
        for other in
            ["", "ro quiet", "ds=nocloud", "ds=nocloud;s=http://host/of/another/tool/", "ds=nocloud;s=file:///seed/"]
        {
            assert_eq!(seed_url(other), None, "{other}");
        }
    }
}
