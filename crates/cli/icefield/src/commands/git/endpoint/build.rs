//! `icefield git build`, the process inside the sandbox of a push. Its stderr goes to the user who pushed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use icefield_command::CommandError;
use icefield_compose::compose::ProjectFiles;
use icefield_gitops::{BuildJob, Directories, Evaluator, Network, Session, run_build, run_remote_build};
use icefield_lang::TeamContext;
use icefield_spec::Spec;

use super::options::sandbox_settings;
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

/// Runs `icefield git remote-build`, which the agent of a reserved node starts. `directory` is for its caches.
pub(super) fn run_remote(directory: &Path) -> Result<u8, CommandError> {
    static STOP: AtomicBool = AtomicBool::new(false);
    // The agent has exited, or asks to stop because the endpoint has.
    Session::on_hang_up(|| STOP.store(true, Ordering::Relaxed));
    let runtime = crate::connect::runtime()?;
    std::thread::spawn(move || {
        runtime.block_on(crate::daemon::shutdown_signal());
        STOP.store(true, Ordering::Relaxed);
    });
    let (directories, settings) = (Directories::open(directory)?, sandbox_settings(Network::Outside));
    // Unlike `Stdout`, a file does not look for lines in what it writes.
    let output = std::fs::File::from(std::os::fd::AsFd::as_fd(&io::stdout()).try_clone_to_owned()?);
    let has_succeeded =
        run_remote_build((&directories, &settings), io::stdin().lock(), output, &print_progress, &STOP)?;
    Ok(u8::from(!has_succeeded))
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
