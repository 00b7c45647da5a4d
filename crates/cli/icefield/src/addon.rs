//! Add-ons: executables named `icefield-NAME`, which `icefield NAME` runs like Cargo's external subcommands.
//!
//! An add-on is looked for beside the `icefield` binary, then in `PATH`. It replaces the process, so it has the same standard
//! streams, receives the signals and sets the exit code. It gets the arguments after its name, and two environment variables:
//!
//! - `ICEFIELD`: the path of the `icefield` binary;
//! - `ICEFIELD_SERVER`: the values of `--server` before its name, separated by commas, if there were any.
//!
//! An add-on in Rust calls [`main`].

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process;
use std::process::ExitCode;

use clap::{Args, Command, FromArgMatches as _, Subcommand as _};
use icefield_command::CommandError;
use icefield_command::environment::{CORE_BINARY, variable};
use rustix::fs::{Access, access};

use crate::args::ClusterArgs;
use crate::environment::ignore_empty_env_vars;
use crate::{cli, render};

/// The names and summaries of the add-ons in this repository.
pub(crate) const KNOWN_ADDONS: [(&str, &str); 3] = [
    ("kubernetes", "Deploys to Kubernetes, and imports its manifests"),
    ("nomad", "Deploys to Nomad"),
    ("quantum", "Simulates quantum circuits"),
];

/// The environment variable with the path of the `icefield` binary.
const ICEFIELD: &str = "ICEFIELD";

/// Runs this process as the add-on `name`: parses the command line as `A` and `--server`, calls `run`, and reports errors and
/// exit codes as `icefield` does.
pub fn main<A: Args>(name: &'static str, run: impl FnOnce(&ClusterArgs, A) -> Result<u8, CommandError>) -> ExitCode {
    CORE_BINARY.get_or_init(|| {
        let given = variable(ICEFIELD).map(PathBuf::from).filter(|path| is_executable(path));
        given.or_else(|| find_program("icefield")).unwrap_or_else(|| "icefield".into())
    });
    let command = Command::new(name)
        .bin_name(format!("icefield {name}"))
        .display_name(program_name(name))
        .version(env!("CARGO_PKG_VERSION"))
        .max_term_width(110);
    let mut command = ignore_empty_env_vars(A::augment_args(ClusterArgs::augment_args(command)));
    let parsed = command
        .try_get_matches_from_mut(std::env::args_os())
        .and_then(|matches| Ok((ClusterArgs::from_arg_matches(&matches)?, A::from_arg_matches(&matches)?)));
    match parsed {
        Ok((cluster, arguments)) => crate::finish(run(&cluster, arguments)),
        Err(error) => crate::print_parse_error(&error).into(),
    }
}

/// Returns the command reference of the add-on `name`, whose command line is `A`, as a Markdown page. `docs/commands.md` links to
/// it as `docs/commands-NAME.md`.
pub fn reference<A: Args>(name: &'static str) -> String {
    render::addon_markdown(&A::augment_args(Command::new(name)))
}

/// Returns placeholders for the known add-ons, for help, completion and suggestions. [`dispatch`] runs before they could match.
pub(crate) fn placeholders() -> impl Iterator<Item = Command> {
    KNOWN_ADDONS.into_iter().map(|(name, about)| Command::new(name).about(about))
}

/// Replaces this process with the add-on that its command line names. Returns `Ok` if it names none.
pub(crate) fn dispatch() -> Result<(), CommandError> {
    let Some(Invocation { cluster, name, arguments }) = Invocation::parse(std::env::args_os()) else { return Ok(()) };
    if !is_known(&name) && find_program(&program_name(&name)).is_none() {
        // Probably a typo, for which the parser of the built-in commands has suggestions.
        return Ok(());
    }
    let mut command = command(&name)?;
    if !cluster.server.is_empty() {
        command.env("ICEFIELD_SERVER", cluster.server.join(","));
    }
    if let Some(context) = &cluster.context {
        command.env("ICEFIELD_CONTEXT", context);
        // The Kubernetes add-on does not read the variable.
        command.args(is_known(&name).then(|| format!("--context={context}")));
    }
    Err(exec(command, arguments))
}

/// Replaces this process with the add-on `name`, which gets the whole command line. It is for built-in commands whose options ask
/// for an add-on, as in `apply --on nomad`. Returns only if that fails.
pub(crate) fn forward(name: &str) -> CommandError {
    match command(name) {
        Ok(command) => exec(command, std::env::args_os().skip(1)),
        Err(error) => error,
    }
}

/// Returns a command that runs the add-on `name`, or an error that says how to install it.
pub fn command(name: &str) -> Result<process::Command, CommandError> {
    let program = program_name(name);
    let path = find_program(&program).ok_or_else(|| {
        let hint = if cfg!(feature = "linux") {
            format!(
                "run a release's `install.sh {name}`, or in a checkout: cargo install --locked --path addons/{name}"
            )
        } else {
            "this icefield is only a client; the add-ons are built only for Linux".to_owned()
        };
        CommandError::new(format!("the add-on {program} is not installed"))
            .cause("not found next to the icefield binary or in PATH")
            .hint(hint)
    })?;
    let mut command = process::Command::new(path);
    if let Some(input) = crate::stdin::replay()? {
        command.stdin(input);
    }
    // Not `own_binary`: its fallback in /proc would lead to the add-on after `exec`.
    if let Ok(own) = std::env::current_exe() {
        command.env(ICEFIELD, own);
    }
    Ok(command)
}

/// Returns true if `name` is one of the add-ons in this repository.
pub(crate) fn is_known(name: &str) -> bool {
    KNOWN_ADDONS.iter().any(|(known, _)| *known == name)
}

fn exec(mut command: process::Command, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> CommandError {
    let error = command.args(arguments).exec();
    CommandError::caused_by(format!("cannot run {}", command.get_program().display()), &error)
}

fn program_name(name: &str) -> String {
    format!("icefield-{name}")
}

/// Looks for a program beside the running binary, then in `PATH`.
fn find_program(program: &str) -> Option<PathBuf> {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(program));
    let search_path = variable("PATH").unwrap_or_default();
    // An empty entry is usually an accident, and must not run programs from the working directory.
    let directories = std::env::split_paths(&search_path).filter(|directory| !directory.as_os_str().is_empty());
    beside.into_iter().chain(directories.map(|directory| directory.join(program))).find(|path| is_executable(path))
}

/// True for a file that this user may execute.
pub(crate) fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

/// A command line whose subcommand is not built in.
struct Invocation {
    cluster: ClusterArgs,
    name: String,
    arguments: Vec<OsString>,
}

impl Invocation {
    /// Parses `icefield [--context NAME] NAME ARGS`; `help NAME ARGS` counts as `NAME ARGS --help`.
    fn parse(command_line: impl IntoIterator<Item = OsString>) -> Option<Self> {
        let parser = ClusterArgs::augment_args(Command::new("icefield")).allow_external_subcommands(true);
        let matches = ignore_empty_env_vars(parser).try_get_matches_from(command_line).ok()?;
        let (name, rest) = matches.subcommand()?;
        let mut name = name.to_owned();
        let mut arguments: Vec<OsString> = rest.get_many("").into_iter().flatten().cloned().collect();
        if name == "help" && !arguments.is_empty() {
            name = arguments.remove(0).into_string().ok()?;
            arguments.push("--help".into());
        }
        if name == "help" || name.contains('/') || cli::Command::has_subcommand(&name) {
            return None;
        }
        Some(Self { cluster: ClusterArgs::from_arg_matches(&matches).ok()?, name, arguments })
    }
}
