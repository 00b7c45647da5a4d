use std::ffi::OsString;
use std::io::{self, Write as _};
use std::iter;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_api::RegistryLogin;
use icefield_spec::ImageReference;
use icefield_worker::{Limits, run_worker};
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;

use crate::worker::{MIN_BYTES_PER_SECOND, Operation, Request};
use crate::{Endpoint, RegistryError, WORKER_SUBCOMMAND};

/// The limits of a worker. The time to transfer the expected bytes is added.
const LIMITS: Limits = Limits { memory: 256 << 20, time: Duration::from_secs(60), max_output: 32 << 20 };

/// A client for one repository of a registry. Its methods block.
#[derive(Debug)]
pub struct Repository {
    /// The registry, or its mirror.
    pub endpoint: Endpoint,
    /// The repository's path, such as `library/nginx`.
    pub name: String,
    /// The credentials. They are sent only over TLS or to a loopback address.
    pub login: Option<RegistryLogin>,
    /// The PEM file with the trusted CAs.
    pub ca_bundle: PathBuf,
    /// A program that calls [`crate::worker_main`] if its argument is [`WORKER_SUBCOMMAND`].
    pub worker: OsString,
}

impl Repository {
    /// Returns the digest that `tag` points to. Docker Hub does not count this against its pull rate limit.
    ///
    /// # Errors
    /// The request fails, or the digest is not SHA-256.
    pub fn resolve(&self, tag: &str) -> Result<String, RegistryError> {
        let digest: String = self.run(Operation::Resolve { tag: tag.to_owned() }, 0)?;
        if !ImageReference::is_digest(&digest) {
            return Err(RegistryError::protocol(&format_args!("unsupported digest {digest}")));
        }
        Ok(digest)
    }

    /// Returns a manifest or an index.
    ///
    /// # Errors
    /// The request fails, or the content has another digest or more than `max_size` bytes.
    pub fn manifest(&self, digest: &str, max_size: u64) -> Result<Vec<u8>, RegistryError> {
        self.run(Operation::Manifest { digest: digest.to_owned(), max_size }, 0)
    }

    /// Downloads a blob to a new file.
    ///
    /// # Errors
    /// As for [`Self::manifest`], or the file cannot be written. The caller must remove a partial file.
    pub fn download(&self, digest: &str, max_size: u64, path: &Path) -> Result<(), RegistryError> {
        self.run(Operation::Download { digest: digest.to_owned(), max_size, path: path.into() }, max_size)
    }

    fn run<T: DeserializeOwned>(&self, operation: Operation, expected_bytes: u64) -> Result<T, RegistryError> {
        let placeholder;
        let ca_bundle = if self.ca_bundle.is_file() {
            self.ca_bundle.as_path()
        } else if self.endpoint.tls {
            return Err(RegistryError::MissingCaBundle(self.ca_bundle.clone()));
        } else {
            placeholder = placeholder_ca_bundle()?;
            placeholder.path()
        };
        let mut command = Command::new(&self.worker);
        command.arg(WORKER_SUBCOMMAND).env("SSL_CERT_FILE", ca_bundle).env_remove("SSL_CERT_DIR");
        // Symbolizing a backtrace under the memory limit can deadlock.
        command.env_remove("RUST_BACKTRACE");

        let login = if self.endpoint.is_confidential() { self.login.clone() } else { None };
        let request = Request { endpoint: self.endpoint.clone(), repository: self.name.clone(), login, operation };
        let time = LIMITS.time + Duration::from_secs(expected_bytes / MIN_BYTES_PER_SECOND);
        let worker = run_worker(command, iter::once(request), &Limits { time, ..LIMITS });
        worker.result?;
        serde_json::from_slice(&worker.output).map_err(io::Error::from)?
    }
}

/// Returns a bundle that trusts nobody, since its key is discarded. oci-client needs a root certificate even for plain HTTP.
fn placeholder_ca_bundle() -> io::Result<NamedTempFile> {
    let certificate = rcgen::generate_simple_self_signed(["invalid".to_owned()]).map_err(io::Error::other)?.cert;
    let mut file = NamedTempFile::new()?;
    file.write_all(certificate.pem().as_bytes())?;
    Ok(file)
}
