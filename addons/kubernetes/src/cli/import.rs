//! `import` for manifests, and for a namespace of a running cluster.

use icefield::connect::runtime;
use icefield::platform::{ManifestImport, OnArgs};
use icefield::{CommandError, output};
use icefield_spec::Name;

use super::connect;
use crate::import::{LIVE_KINDS, convert};
use crate::manifests::keys;

pub(super) fn run(task: &ManifestImport<'_>) -> Result<(), CommandError> {
    let is_live = task.on.on.is_some();
    let texts = if is_live { runtime()?.block_on(live_objects(task.on))? } else { task.read()? };
    let whole = std::fs::canonicalize(task.source).or_else(|_| std::env::current_dir())?;
    let origin = whole.file_stem().unwrap_or_default().to_string_lossy();
    let conversion = convert(&texts, &origin, task.cluster.map(Name::as_str))
        .map_err(|error| CommandError::caused_by("cannot import", &error))?;
    conversion.notes.iter().for_each(|note| output::print_to_stderr(&format!("note: {note}\n")));
    if is_live && texts.iter().any(|text| text.contains(keys::STACK)) {
        output::print_to_stderr(
            "warning: this namespace was applied from an Icefield file, which cannot be fully recovered from its objects. Applying \
             the imported file would delete everything that the import skipped, including in the original file's other \
             namespaces\n",
        );
    }
    task.write(&conversion.starlark)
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
