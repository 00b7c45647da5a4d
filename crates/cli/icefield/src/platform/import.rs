//! The part of `icefield import` that recognises Kubernetes manifests. The add-on converts them.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::{fs, io};

use icefield_command::CommandError;
use icefield_spec::Name;

use super::{OnArgs, Platform};
use crate::compose::is_compose_project;

/// The limit on the total size of imported manifests, in bytes.
pub const MAX_INPUT_SIZE: usize = 32 << 20;

/// The maximum directory depth to search for manifests.
const MAX_DEPTH: usize = 3;

/// The file names that Kustomize looks for.
const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// The options of `import`.
#[derive(Debug)]
pub struct ManifestImport<'a> {
    /// The running cluster to import from instead of `source`, if it names a platform.
    pub on: &'a OnArgs,
    /// A file, a directory, or `-` for stdin.
    pub source: &'a Path,
    /// The name for the declared cluster.
    pub cluster: Option<&'a Name>,
    pub(crate) out: Option<&'a Path>,
}

impl ManifestImport<'_> {
    /// Returns the platform that the input is from; `None` for Compose files and flakes.
    pub(crate) fn platform(&self) -> Result<Option<Platform>, CommandError> {
        let source = self.source;
        if self.on.on.is_some() {
            return Ok(self.on.on);
        }
        if source == Path::new("-") {
            return Ok(if is_compose_file(crate::stdin::text()?) { None } else { Some(Platform::Kubernetes) });
        }
        if source.join("Chart.yaml").exists() {
            return Err(CommandError::new("a Helm chart must be rendered first")
                .hint(format!("helm template {} | icefield import -", source.display())));
        }
        if source.is_dir() && (source.join("flake.nix").exists() || is_compose_project(source)) {
            return Ok(None);
        }
        Ok(if self.kustomization().is_none() && self.read()?.is_empty() { None } else { Some(Platform::Kubernetes) })
    }

    /// Returns the directory that Kustomize must render, if `source` is or has a kustomization.
    pub fn kustomization(&self) -> Option<PathBuf> {
        let source = std::path::absolute(self.source).ok()?;
        if KUSTOMIZATIONS.iter().any(|name| source.ends_with(name)) {
            return source.parent().map(Path::to_owned);
        }
        KUSTOMIZATIONS.iter().any(|name| source.join(name).is_file()).then_some(source)
    }

    /// Returns the text of each manifest file in `source`. Fails if they exceed [`MAX_INPUT_SIZE`].
    pub fn read(&self) -> Result<Vec<String>, CommandError> {
        let texts = if self.source == Path::new("-") {
            Ok(vec![crate::stdin::text()?.to_owned()])
        } else {
            manifests(self.source)
        };
        texts.map_err(|error| CommandError::caused_by(format!("cannot read {}", self.source.display()), &error))
    }

    /// Writes the config file to the file of `--out`, which must not exist, or else to stdout.
    pub fn write(&self, starlark: &str) -> Result<(), CommandError> {
        crate::commands::import::write(self.out, starlark)
    }
}

fn is_compose_file(text: &str) -> bool {
    !is_manifest(text) && ["services:", "include:", "\"services\""].iter().any(|key| text.contains(key))
}

/// True if the input looks like Kubernetes manifests rather than a Compose file.
fn is_manifest(text: &str) -> bool {
    text.lines().any(|line| line.starts_with("apiVersion:"))
        || text.trim_start().starts_with('{') && text.contains("\"apiVersion\"")
}

fn read(from: impl Read, most: usize) -> io::Result<String> {
    let text = io::read_to_string(from.take(most as u64 + 1))?;
    if text.len() > most {
        Err(io::Error::other(format!("the input exceeds {MAX_INPUT_SIZE} bytes")))
    } else {
        Ok(text)
    }
}

/// Reads the manifests in a file, or below a directory in the order of their names, with subdirectories last.
fn manifests(source: &Path) -> io::Result<Vec<String>> {
    let mut open = vec![(source.to_owned(), 0)];
    let mut texts = Vec::new();
    let mut left = MAX_INPUT_SIZE;
    while let Some((path, depth)) = open.pop() {
        // Links in a directory are not followed: they could bring in any file of this machine.
        let Ok(found) = (if depth == 0 { fs::metadata(&path) } else { fs::symlink_metadata(&path) }) else { continue };
        let is_hidden = depth > 0 && path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if found.is_dir() && depth < MAX_DEPTH && !is_hidden {
            // The files of an overlay or a chart are patches and templates, not whole objects.
            if let Some(name) = KUSTOMIZATIONS.iter().chain(&["Chart.yaml"]).find(|name| path.join(name).exists()) {
                return Err(io::Error::other(format!(
                    "{} has a {name}; import one such directory at a time",
                    path.display()
                )));
            }
            let mut entries: Vec<PathBuf> =
                fs::read_dir(&path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
            entries.sort_by_cached_key(|entry| (entry.is_dir(), entry.clone()));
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
