use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use clap::Args;
use icefield_command::paint::style;
use icefield_command::{CommandError, ROOT_FILE};
use icefield_compose::compose::FILE_NAMES;
use icefield_compose::dockerfile::IGNORED_FILES;
use icefield_compose::notes::Severity;
use icefield_compose::propose::{Destination, Exposure, Proposal, propose, restart_warning};
use icefield_compose::starlark::valid_name;
use icefield_spec::{RepositoryName, StackName};

use super::import;
use crate::compose::ComposeDirectory;
use crate::output;
use crate::source::Source;

/// Writes icefield.star for the project in a directory
///
/// Detects a Compose file, a Dockerfile, a Procfile, a flake, a Node, Python or Go program, or a static site, as `git push` does. If that
/// generates a Dockerfile, it is written too. The NixOS hosts of a flake become nodes, as with `icefield import`. An existing file is never overwritten.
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
    let destination =
        Destination { stack: &StackName { repository, branch: None }, exposure: Exposure::Route, push: None };
    let mut written = file.display().to_string();
    let proposal =
        propose(&destination, &files, &mut BTreeMap::new()).map_err(|error| CommandError::from_lines(&error))?;
    let (found, starlark, mut warnings) = match proposal {
        Proposal::Application { found, starlark, dockerfile, warnings } => {
            let more =
                dockerfile.iter().flat_map(|text| [("Dockerfile", text.as_str()), (".dockerignore", IGNORED_FILES)]);
            for (name, text) in more.filter(|(name, _)| fs::symlink_metadata(given.join(name)).is_err()) {
                import::write(Some(&given.join(name)), text)?;
                written += &format!(", {name}");
            }
            (found, starlark, warnings)
        }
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
    output::line(&format!("{} found {found}, and wrote {written}", style("✓").green()))?;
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
