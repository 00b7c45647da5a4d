use std::path::{Path, PathBuf};

use clap::Args;
use icefield_build::cache::http;
use icefield_cache::{NarInfo, PathHash, PublicKey};
use icefield_client::read_body;
use icefield_command::CommandError;
use serde::Serialize;

use super::source::existing;
use crate::args::JsonArgs;
use crate::{connect, output};

/// The maximum number of bytes of a response: a narinfo with its references.
const MAX_RESPONSE_SIZE: usize = 4 << 20;

/// Shows a cache's metadata, or the narinfo of a store path
#[derive(Debug, Args)]
pub(crate) struct InfoArgs {
    /// The store path, or its hash: the first 32 characters of its name. Without it, the cache itself is shown
    #[arg(value_name = "PATH")]
    path: Option<String>,
    /// The cache: its URL, or a directory
    #[arg(long, value_name = "URL|DIR", default_value = "http://127.0.0.1:7790")]
    from: String,
    /// Check that this public key (NAME:BASE64) has signed the path; may be repeated, and one of the keys is enough
    #[arg(long, value_name = "KEY")]
    trusted_key: Vec<PublicKey>,
    #[command(flatten)]
    json: JsonArgs,
}

/// The description of a store path as JSON.
#[derive(Debug, Serialize)]
struct PathJson {
    schema: u32,
    path: String,
    url: String,
    compression: String,
    file_hash: Option<String>,
    file_size: Option<u64>,
    nar_hash: String,
    nar_size: u64,
    references: Vec<String>,
    deriver: Option<String>,
    signatures: Vec<String>,
    ca: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trusted: Option<bool>,
}

pub(super) fn run(arguments: &InfoArgs) -> Result<u8, CommandError> {
    let Some(path) = &arguments.path else {
        let text = get(&arguments.from, "nix-cache-info")?;
        let text = text.ok_or_else(|| CommandError::new(format!("{} is not a Nix binary cache", arguments.from)))?;
        output::print(&text)?;
        return Ok(0);
    };
    let name = path.rsplit_once('/').map_or(path.as_str(), |(_, name)| name);
    let hash: PathHash = name.get(..32).unwrap_or(name).parse().map_err(|_| {
        CommandError::new(format!("{path:?} is not a store path"))
            .hint("expected a path like /nix/store/q21fflpvcd8pl7zsyj2437gljcpv3g8m-hello")
    })?;
    let text = get(&arguments.from, &format!("{hash}.narinfo"))?;
    let text = text.ok_or_else(|| CommandError::new(format!("{} does not have {path}", arguments.from)))?;
    let info: NarInfo = text
        .parse()
        .map_err(|error| CommandError::caused_by(format!("invalid narinfo in {}", arguments.from), &error))?;
    let trusted = (!arguments.trusted_key.is_empty()).then(|| info.is_signed_by(&arguments.trusted_key));
    if arguments.json.json {
        output::json(&report(&info, trusted))?;
    } else {
        output::print(&info.to_string())?;
        if let Some(trusted) = trusted {
            output::line(if trusted { "signed by a trusted key" } else { "not signed by any trusted key" })?;
        }
    }
    Ok(u8::from(trusted == Some(false)))
}

fn report(info: &NarInfo, trusted: Option<bool>) -> PathJson {
    PathJson {
        schema: 1,
        path: info.store_dir.join(&info.path),
        url: info.url.clone(),
        compression: info.compression.to_string(),
        file_hash: info.file_hash.map(|hash| hash.to_string()),
        file_size: info.file_size,
        nar_hash: info.nar_hash.to_string(),
        nar_size: info.nar_size,
        references: info.references.iter().map(|path| info.store_dir.join(path)).collect(),
        deriver: info.deriver.as_ref().map(|path| info.store_dir.join(path)),
        signatures: info.signatures.iter().map(ToString::to_string).collect(),
        ca: info.ca.clone(),
        trusted,
    }
}

/// Returns the content of a file in a cache; `None` if the file does not exist.
fn get(from: &str, name: &str) -> Result<Option<String>, CommandError> {
    if !from.contains("://") {
        let directory = PathBuf::from(from);
        existing(&directory)?;
        return match std::fs::read_to_string(Path::new(&directory).join(name)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(CommandError::caused_by(format!("cannot read {name} in {from}"), &error)),
        };
    }
    let url = connect::checked(from)?;
    let http = http(&url)?;
    connect::runtime()?.block_on(async {
        let failed = |error| {
            CommandError::caused_by(format!("cannot reach {url}"), &error)
                .hint("is the cache running? Start one with `icefield cache serve`, or select another with --from")
        };
        let response = http.client().get(format!("{url}/{name}")).send().await.map_err(failed)?;
        match response.status().as_u16() {
            200 => {
                let text = read_body(response, MAX_RESPONSE_SIZE).await.map_err(failed)?;
                Ok(Some(String::from_utf8_lossy(&text).into_owned()))
            }
            404 => Ok(None),
            status => Err(CommandError::new(format!("{url} returned {status} for {name}"))),
        }
    })
}
