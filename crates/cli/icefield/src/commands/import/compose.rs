//! `icefield import` for a Compose project.

use std::path::Path;

use icefield_command::{CommandError, ROOT_FILE};
use icefield_compose::compose::SecretSource;
use icefield_compose::notes::Severity;

use crate::compose::{ComposeProject, directory_of};
use crate::output;
use crate::source::Source;

/// Writes the config file, prints the notes, and returns the exit status. Fails if `out` is in the wrong directory.
pub(super) fn run(project: &ComposeProject, out: Option<&Path>, cluster: Option<&str>) -> Result<u8, CommandError> {
    let mut conversion = project.convert(&project.files())?;
    let root = &conversion.root;
    if let Some(out) = out
        && directory_of(out)? != *root
    {
        return Err(CommandError::new(format!("{} is not in the same directory as the project", out.display()))
            .cause(format!("paths in the generated file are relative to {}", root.display()))
            .hint(format!("--out {}", root.join(ROOT_FILE).display())));
    }
    for (name, source) in &conversion.secrets {
        let origin = match source {
            SecretSource::File(path) => format!(" --file {path:?}"),
            SecretSource::Value(_) => String::new(),
        };
        let message = format!("the generated file has no secret values; run `icefield secret set {name}{origin}`");
        conversion.notes.add(Severity::Changed, "", message);
    }
    let cluster = cluster.unwrap_or(&conversion.name);
    // The language is the authority on valid values, so the conversion does not repeat its rules.
    if let Err(errors) = Source::generated(root, conversion.starlark(cluster)).evaluate()? {
        output::print_to_stderr(&format!("{}\n", errors.text.trim_end()));
        conversion.notes.add(Severity::Blocking, "", "the generated file has errors, which `icefield check` shows");
    }
    super::write(out, &conversion.starlark(cluster))?;
    output::print_to_stderr(&conversion.notes.to_string());
    Ok(conversion.notes.exit_status())
}
