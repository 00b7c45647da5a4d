use std::fs::{File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use icefield_archive::extract;
use icefield_cache::{Hash, MAX_PACKAGE_SIZE, Packages, StorePath};
use icefield_client::{Http, HttpOptions};
use icefield_command::CommandError;
use icefield_command::client::public_http;
use icefield_command::environment::{runtime, user_state_dir};
use tokio::time::timeout;

/// The idle timeout of a download.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(1800);

/// Downloads and packs the archive or executable at `url`, unless it is cached. Its hash must be `sha256`.
pub(super) fn pack(packages: &Packages, url: &str, sha256: Option<&str>) -> Result<StorePath, CommandError> {
    let failed =
        |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot pack the files from {url}"), error);
    let declared = sha256.map(parse).transpose()?;
    // Each record maps a download's hash to its package.
    let records = user_state_dir()?.join("packages/downloads");
    let record = |hash: Hash| records.join(hash.base32());
    if let Some(hash) = declared
        && let Ok(name) = fs::read_to_string(record(hash))
        && let Ok(path) = name.parse::<StorePath>()
        && packages.renew(path.hash()).unwrap_or(false)
    {
        return Ok(path);
    }
    fs::create_dir_all(&records)?;
    let home = tempfile::tempdir_in(&records)?;
    let file = home.path().join("file");
    runtime()?.block_on(download(url, &file))?;
    let hash = Hash::read(File::open(&file)?)?;
    match declared {
        Some(declared) if declared == hash => {}
        Some(declared) => {
            return Err(CommandError::new(format!("hash mismatch for {url}"))
                .cause(format!("expected: sha256 = \"{}\"", declared.hex()))
                .cause(format!("got:      sha256 = \"{}\"", hash.hex()))
                .hint("find out why the downloaded file has changed before you declare the new hash"));
        }
        None => {
            return Err(CommandError::new(format!("fetch({url:?}) needs the hash of the file"))
                .hint(format!("if the download is the right file, add sha256 = \"{}\"", hash.hex())));
        }
    }
    let files = home.path().join("files");
    fs::create_dir(&files)?;
    if !extract(File::open(&file)?, &files, MAX_PACKAGE_SIZE).map_err(|error| failed(&error))? {
        let program = files.join(program_name(url));
        fs::rename(&file, &program)?;
        fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    }
    let path = packages.pack(single_top_level_directory(&files)?.as_deref().unwrap_or(&files), &mut |_| true);
    let path = path.map_err(|error| failed(&error))?;
    // The record only saves a download.
    let _ = fs::write(record(hash), path.as_str());
    Ok(path)
}

/// Parses a hash as `sha256sum` or Nix writes it.
fn parse(text: &str) -> Result<Hash, CommandError> {
    let written = if text.starts_with("sha256-") { text.to_owned() } else { format!("sha256:{text}") };
    written.parse().map_err(|error| CommandError::caused_by(format!("{text:?} is not a hash"), &error))
}

async fn download(url: &str, to: &Path) -> Result<(), CommandError> {
    let failed = |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot download {url}"), error);
    let options = HttpOptions { redirects: true, connect: READ_TIMEOUT, ..HttpOptions::default() };
    let http = if url.starts_with("http://") { Http::new(options, None) } else { public_http(options)? };
    let load = async {
        let late = || CommandError::new(format!("download of {url} stalled for {} seconds", READ_TIMEOUT.as_secs()));
        let response = timeout(READ_TIMEOUT, http.client().get(url).send()).await.map_err(|_| late())?;
        let mut response =
            response.and_then(|response| response.error_for_status()).map_err(|error| failed(&error.without_url()))?;
        let mut file = io::BufWriter::new(File::create_new(to)?);
        let mut size = 0;
        while let Some(piece) = timeout(READ_TIMEOUT, response.chunk())
            .await
            .map_err(|_| late())?
            .map_err(|error| failed(&error.without_url()))?
        {
            size += piece.len() as u64;
            if size > MAX_PACKAGE_SIZE {
                let most = MAX_PACKAGE_SIZE >> 20;
                return Err(CommandError::new(format!("{url} exceeds the package size limit of {most} MiB")));
            }
            file.write_all(&piece)?;
        }
        file.flush()?;
        Ok(())
    };
    let late =
        || CommandError::new(format!("download of {url} timed out after {} minutes", DOWNLOAD_TIMEOUT.as_secs() / 60));
    timeout(DOWNLOAD_TIMEOUT, load).await.unwrap_or_else(|_| Err(late()))
}

/// Returns the name for a single executable: the last segment of its URL.
fn program_name(url: &str) -> String {
    let path = url.split(['?', '#']).next().unwrap_or_default();
    let path = path.split_once("://").map_or(path, |(_, rest)| rest);
    let name = path.split('/').skip(1).last().unwrap_or_default();
    if matches!(name, "" | "." | "..") { "program".to_owned() } else { name.to_owned() }
}

/// Returns the archive's single top-level directory, if any, so that it can be stripped. `bin` is kept, because executables are looked up
/// there.
fn single_top_level_directory(files: &Path) -> io::Result<Option<std::path::PathBuf>> {
    let entries: Vec<_> = fs::read_dir(files)?.collect::<Result<_, _>>()?;
    match &entries[..] {
        [entry] if entry.file_type()?.is_dir() && entry.file_name() != "bin" => Ok(Some(entry.path())),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_named_after_its_address() {
        for (url, name) in [
            ("https://a.example/v1/tool?x=/y", "tool"),
            ("https://a.example/", "program"),
            ("https://a.example", "program"),
            ("https://a.example/a/..", "program"),
        ] {
            assert_eq!(program_name(url), name);
        }
    }
}
