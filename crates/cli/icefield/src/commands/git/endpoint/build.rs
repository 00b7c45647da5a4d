//! `icefield git build`, the process inside the sandbox of a push. Its stderr goes to the user who pushed.

use std::collections::BTreeMap;
use std::path::Path;

use icefield_command::CommandError;
use icefield_compose::compose::ProjectFiles;
use icefield_gitops::{BuildJob, Evaluator, run_build};
use icefield_lang::TeamContext;
use icefield_spec::Spec;

use crate::args::build::BuildArgs;
use crate::build_view::BuildView;
use crate::compose::ComposeDirectory;
use crate::output;
use crate::source::Source;

/// Runs a job, and returns the exit code.
pub(super) fn run(job: BuildJob, build: &BuildArgs) -> u8 {
    let result = run_build(job, build.options(), &Starlark, &BuildView::new(true), &mut std::io::stdout());
    let Err(error) = result else { return 0 };
    // The pusher can neither read the server's files nor give it options.
    for line in error.text().lines().filter(|line| !(line.starts_with("hint:") && line.contains("--"))) {
        print_progress(&line.split("; the full log is in").next().unwrap_or(line).replace("/source/", ""));
    }
    1
}

fn print_progress(line: &str) {
    output::print_to_stderr(&format!("{line}\n"));
}

struct Starlark;

impl Evaluator for Starlark {
    fn project(&self, directory: &Path) -> impl ProjectFiles {
        ComposeDirectory::in_repository(directory.into(), "/source".into())
    }

    fn evaluate(
        &self,
        directory: &Path,
        text: Option<String>,
        variables: BTreeMap<String, String>,
        team: Option<TeamContext>,
    ) -> Result<Spec, CommandError> {
        match Source::from_commit(directory, text, variables).with_team(team).evaluate()? {
            Ok(evaluated) => Ok(evaluated.spec),
            Err(errors) => {
                print_progress(errors.text.trim_end());
                Err(CommandError::silent())
            }
        }
    }
}
