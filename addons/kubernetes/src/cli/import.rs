//! `import` for manifests, and for a namespace of a running cluster.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use icefield::connect::runtime;
use icefield::platform::{ManifestImport, OnArgs};
use icefield::{CommandError, output};
use icefield_process::{Run, UNLIMITED};
use icefield_spec::Name;

use super::connect;
use crate::import::{LIVE_KINDS, convert};
use crate::manifests::keys;

pub(super) fn run(task: &ManifestImport<'_>) -> Result<u8, CommandError> {
    let is_live = task.on.on.is_some();
    let texts = if is_live {
        runtime()?.block_on(live_objects(task.on))?
    } else if let Some(directory) = task.kustomization() {
        vec![kustomize(&directory)?]
    } else {
        task.read()?
    };
    let whole = std::fs::canonicalize(task.source).or_else(|_| std::env::current_dir())?;
    let origin = whole.file_stem().unwrap_or_default().to_string_lossy();
    let conversion = convert(&texts, &origin, task.cluster.map(Name::as_str))
        .map_err(|error| CommandError::caused_by("cannot import", &error))?;
    task.write(&conversion.starlark)?;
    if is_live && texts.iter().any(|text| text.contains(keys::STACK)) {
        output::print_to_stderr(
            "warning: this namespace was applied from an Icefield file, which cannot be fully recovered from its objects. Applying \
             the imported file would delete everything that the import skipped, including in the original file's other \
             namespaces\n",
        );
    }
    output::print_to_stderr(&conversion.notes.to_string());
    Ok(conversion.notes.exit_status())
}

/// Renders a kustomization with the first of `kustomize` and `kubectl` that is installed.
fn kustomize(directory: &Path) -> Result<String, CommandError> {
    let shown = directory.display();
    for (program, verb) in [("kustomize", "build"), ("kubectl", "kustomize")] {
        let output = match Run::new(Command::new(program).arg(verb).arg(directory), UNLIMITED)
            .foreground()
            .stderr(Stdio::inherit())
            .output()
        {
            Ok(output) => output,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(CommandError::caused_by(format!("cannot run {program}"), &error)),
        };
        if !output.status.success() {
            return Err(CommandError::new(format!("`{program} {verb} {shown}` failed: {}", output.status)));
        }
        return String::from_utf8(output.stdout)
            .map_err(|error| CommandError::caused_by(format!("invalid output of {program}"), &error));
    }
    Err(CommandError::new("a kustomization must be rendered first, but neither kustomize nor kubectl is installed")
        .hint(format!("install one, or run elsewhere: kubectl kustomize {shown} | icefield import -")))
}

/// Returns the importable objects of a namespace, each as JSON.
async fn live_objects(on: &OnArgs) -> Result<Vec<String>, CommandError> {
    let namespace =
        on.namespace.as_ref().ok_or_else(|| CommandError::new("a namespace is required").hint("--namespace NAME"))?;
    let api = connect(on).await?;
    let known = api.kinds().await?;
    let mut texts = Vec::new();
    for kind in LIVE_KINDS.into_iter().filter(|kind| known.contains(kind)) {
        for mut object in api.list(kind, namespace.as_str(), "").await? {
            object.set(&["metadata", "managedFields"], ());
            texts.push(object.0.to_string());
        }
    }
    Ok(texts)
}
