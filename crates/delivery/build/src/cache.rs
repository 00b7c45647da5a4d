//! Opens binary caches and their signing keys.

use std::path::Path;

use icefield_cache::{Directory, SecretKey, StoreDir};
use icefield_client::{Http, HttpOptions};
use icefield_command::CommandError;
use icefield_command::client::public_http;

/// Opens the cache in a directory. With `store`, it is created if missing.
pub fn open(path: &Path, store: Option<&StoreDir>) -> Result<Directory, CommandError> {
    Directory::open(path, store).map_err(|error| CommandError::caused_by("cannot open the cache", &error))
}

/// Reads a secret key from a file.
pub fn secret_key(path: &Path) -> Result<SecretKey, CommandError> {
    let text = read(path)?;
    text.parse().map_err(|error| {
        CommandError::caused_by(format!("{} is not a secret key", path.display()), &error)
            .hint("create one with `icefield cache key generate NAME --out FILE`")
    })
}

/// Returns an HTTP client for the cache at `url`. Over TLS, it trusts the CAs that this machine trusts.
pub fn http(url: &str) -> Result<Http, CommandError> {
    let options = HttpOptions { redirects: true, ..HttpOptions::default() };
    if url.starts_with("http://") {
        return Ok(Http::new(options, None));
    }
    public_http(options)
}

/// Reads a key or token file.
pub fn read(path: &Path) -> Result<String, CommandError> {
    std::fs::read_to_string(path)
        .map_err(|error| CommandError::caused_by(format!("cannot read {}", path.display()), &error))
}
