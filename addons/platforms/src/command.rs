//! The input and the messages that the commands of both add-ons share.

use std::path::PathBuf;
use std::time::Duration;

use icefield::connect::ca_bundle_path;
use icefield::paint::{one_line, style};
use icefield::platform::SpecSource;
use icefield::{CommandError, output};
use icefield_lang::PLATFORM_VARIABLE;
use icefield_spec::ResolvedSpec;

use crate::{Difference, PackageFiles, Rejected, program_files, summary};

/// A spec with its closures built and the files of its programs read.
pub struct LoadedSpec {
    /// The resolved spec to compile for the platform.
    pub spec: ResolvedSpec,
    /// The files of its packages.
    pub packages: PackageFiles,
}

impl LoadedSpec {
    /// Evaluates and builds a file, and reads its packages. It blocks, so call it outside an async runtime.
    pub fn load(source: &SpecSource<'_>) -> Result<Self, CommandError> {
        let spec = source.build()?;
        Ok(Self { packages: program_files::read(&spec)?, spec: spec.resolve() })
    }
}

impl From<Rejected> for CommandError {
    fn from(Rejected(reasons): Rejected) -> Self {
        let error = summary(&reasons)
            .into_iter()
            .fold(Self::new("the spec uses features that this platform does not support"), Self::cause);
        error.hint(format!("use var({PLATFORM_VARIABLE:?}, default = \"icefield\") to vary the spec by platform"))
    }
}

/// Returns an HTTP client that trusts the CAs in `ca_bundle`, by default the system's. Its requests time out after 30 s.
///
/// # Errors
/// The file has no valid certificate.
pub fn http_client(ca_bundle: Option<PathBuf>) -> Result<reqwest::Client, CommandError> {
    let path = ca_bundle.unwrap_or_else(ca_bundle_path);
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("no valid CA certificates in {}", path.display()), error)
    };
    let ca_certificates = std::fs::read_to_string(&path).map_err(|error| failed(&error))?;
    let tls = icefield_pki::public_config(&ca_certificates).map_err(|error| failed(&error))?;
    reqwest::Client::builder()
        .use_preconfigured_tls(rustls::ClientConfig::clone(&tls))
        // Following a redirect would leak credentials.
        .redirect(reqwest::redirect::Policy::none())
        .timeout(Duration::from_secs(30))
        .build()
        .map_err(|error| failed(&error))
}

/// Writes a line for each difference to stderr.
pub fn report(differences: &[Difference]) {
    for line in summary(differences) {
        warn(&one_line(line));
    }
}

/// Writes a warning to stderr.
pub fn warn(text: &str) {
    output::print_to_stderr(&format!("{} {text}\n", style("!").yellow().for_stderr()));
}
