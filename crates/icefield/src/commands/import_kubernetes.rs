//! `icefield import` for manifests, and for a namespace of a running Kubernetes cluster.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use icefield_import::kubernetes::{LARGEST_INPUT, convert, is_manifest};
use icefield_platforms::kubernetes::keys;

use super::import_compose::find_compose_file;
use crate::command_error::CommandError;
use crate::platform::{OnArgs, Platform, kubernetes, unsupported};
use crate::{connect, output};

/// The most levels of folders that are searched for manifests.
const DEPTH: usize = 3;

/// Returns the declaration for what `source` or `on` names, and prints the notes. Returns `None` if that is no manifests.
pub(super) fn declaration(source: &Path, on: &OnArgs, cluster: Option<&str>) -> Result<Option<String>, CommandError> {
    let unreadable = |error: io::Error| CommandError::caused_by(format!("cannot read {}", source.display()), &error);
    let texts = match (on.on, &on.namespace) {
        (Some(Platform::Kubernetes), Some(namespace)) => {
            connect::runtime()?.block_on(kubernetes::objects(on, namespace.as_str()))?
        }
        (Some(Platform::Kubernetes), None) => {
            return Err(CommandError::new("which namespace?").hint("--namespace NAME"));
        }
        (Some(other), _) => return Err(unsupported("`import`", other)),
        (None, _) if source == Path::new("-") => vec![read(io::stdin().lock(), LARGEST_INPUT).map_err(unreadable)?],
        (None, _) if source.join("Chart.yaml").exists() => {
            return Err(CommandError::new("a chart must be rendered first")
                .hint(format!("helm template {} | icefield import -", source.display())));
        }
        (None, _) if source.is_dir() && (source.join("flake.nix").exists() || find_compose_file(source).is_some()) => {
            return Ok(None);
        }
        (None, _) => match manifests(source).map_err(unreadable)? {
            texts if texts.is_empty() => return Ok(None),
            texts => texts,
        },
    };
    let whole = fs::canonicalize(source).or_else(|_| std::env::current_dir())?;
    let origin = whole.file_stem().unwrap_or_default().to_string_lossy();
    let conversion =
        convert(&texts, &origin, cluster).map_err(|error| CommandError::caused_by("cannot import", &error))?;
    conversion.notes.iter().for_each(|note| output::print_to_stderr(&format!("note: {note}\n")));
    if on.on.is_some() && texts.iter().any(|text| text.contains(keys::DECLARATION)) {
        output::print_to_stderr(
            "warning: Icefield has applied this namespace from a file, which says more than its objects. Applying the imported one to it \
             would delete all that is left out, also in the file's other namespaces\n",
        );
    }
    Ok(Some(conversion.declaration))
}

fn read(from: impl Read, most: usize) -> io::Result<String> {
    let text = io::read_to_string(from.take(most as u64 + 1))?;
    if text.len() > most { Err(io::Error::other(format!("it has more than {LARGEST_INPUT} bytes"))) } else { Ok(text) }
}

/// Reads the manifests in a file, or below a folder in the order of their paths.
fn manifests(source: &Path) -> io::Result<Vec<String>> {
    let (mut open, mut texts, mut left) = (vec![(source.to_owned(), 0)], Vec::new(), LARGEST_INPUT);
    while let Some((path, depth)) = open.pop() {
        // Links in a folder are not followed: they could bring in any file of this machine.
        let Ok(found) = (if depth == 0 { fs::metadata(&path) } else { fs::symlink_metadata(&path) }) else { continue };
        let is_hidden = depth > 0 && path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if found.is_dir() && depth < DEPTH && !is_hidden {
            let mut entries: Vec<PathBuf> =
                fs::read_dir(&path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
            entries.sort();
            open.extend(entries.into_iter().rev().map(|entry| (entry, depth + 1)));
        } else if found.is_file()
            && path.extension().is_some_and(|ending| ["yaml", "yml", "json"].iter().any(|own| ending == *own))
        {
            let text = read(fs::File::open(&path)?, left)?;
            left -= text.len();
            texts.extend(is_manifest(&text).then_some(text));
        }
    }
    Ok(texts)
}
