use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use clap::Args;
use icefield_command::paint::style;
use icefield_command::{CommandError, ROOT_FILE};
use icefield_compose::compose::FILE_NAMES;
use icefield_compose::notes::Severity;
use icefield_compose::propose::{Exposure, Proposal, propose, restart_warning};
use icefield_compose::starlark::valid_name;
use icefield_spec::{RepositoryName, StackName};

use super::import;
use crate::compose::ComposeDirectory;
use crate::output;
use crate::source::Source;

/// Writes icefield.star for the project in a directory
///
/// Detects a Compose file, a Dockerfile, a Procfile, a flake, a Node or Python program, or a static site, as `git push` does. The NixOS
/// hosts of a flake become nodes, as with `icefield import`. An existing file is never overwritten.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// The project's directory
    #[arg(value_name = "DIR", default_value = ".")]
    directory: PathBuf,
    /// The repository that you will push to, such as shop or shop/blog [default: the directory's name]
    #[arg(long)]
    name: Option<RepositoryName>,
}

pub(crate) fn run(arguments: &InitArgs) -> Result<u8, CommandError> {
    let given = &arguments.directory;
    let directory = fs::read_dir(given)
        .and_then(|_| fs::canonicalize(given))
        .map_err(|error| CommandError::caused_by(format!("cannot read {}", given.display()), &error))?;
    let file = given.join(ROOT_FILE);
    if fs::symlink_metadata(&file).is_ok() {
        return Err(CommandError::new(format!("{} already exists", file.display())).hint("edit it, or move it first"));
    }
    let repository = match &arguments.name {
        Some(name) => name.clone(),
        None => valid_name(&directory.file_name().unwrap_or_default().to_string_lossy())
            .parse::<RepositoryName>()
            .map_err(|error| CommandError::caused_by("cannot name the project", &error).hint("pass --name"))?,
    };
    let files = ComposeDirectory::confined(directory.clone());
    let proposal =
        propose(&StackName { repository, branch: None }, &files, &mut BTreeMap::new(), Exposure::Route, None)
            .map_err(|error| CommandError::from_lines(&error))?;
    let (found, starlark, mut warnings) = match proposal {
        Proposal::Application { found, starlark, warnings } => (found, starlark, warnings),
        Proposal::Compose { found, starlark, notes } => {
            let mut warnings = notes.lines(Severity::Doubtful);
            warnings.push(format!(
                "from now on, {found} is ignored; to keep it the source, delete {ROOT_FILE} and use x-icefield"
            ));
            (found, starlark, warnings)
        }
        Proposal::Flake => {
            output::line("found NixOS hosts, which become nodes; to push them as virtual machines, you need no file")?;
            return import::hosts_of_flake(&directory, &file);
        }
    };
    import::write(Some(&file), &starlark)?;
    let evaluated = Source::generated(&directory, starlark)
        .load()
        .map_err(|error| error.hint("edit it, and run `icefield check`"))?;
    output::line(&format!("{} found {found}, and wrote {}", style("✓").green(), file.display()))?;
    warnings.extend(restart_warning(&evaluated.spec));
    let is_dotenv = |path: &PathBuf| path.to_string_lossy().contains(".env") && path.exists();
    if FILE_NAMES.contains(&found) && files.into_accessed().iter().any(is_dotenv) {
        let warning = "it may have values from .env files; replace passwords by secret(\"NAME\") before you commit it";
        warnings.push(warning.to_owned());
    }
    for warning in warnings {
        output::line(&format!("{} {warning}", style("!").yellow()))?;
    }
    output::line("next: try it with `icefield dev`, or commit and push it")?;
    Ok(0)
}
