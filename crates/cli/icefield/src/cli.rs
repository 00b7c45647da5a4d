use std::ffi::OsString;
use std::sync::LazyLock;

use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use icefield_api::ClusterVersion;
use icefield_command::CommandError;

use crate::args::ClusterArgs;
use crate::command_groups::{group_commands_in_help, shorten_help};
use crate::environment::ignore_empty_env_vars;
use crate::platform::{Delegation, Platform, unsupported};
use crate::{addon, commands, guesses, output};

const EXIT_CODES: &str = "Exit codes: 0 success, 1 error, 2 changes pending (`plan` only), 3 rollout failed,\n\
                          4 rollout still in progress (`apply`, `dev --detach`), 130 Ctrl-C";

/// The output of `--version`. An install or upgrade reads the cluster version from it, on the machine.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (cluster version {})", env!("CARGO_PKG_VERSION"), ClusterVersion::SUPPORTED));

/// Runs a fleet of Linux machines from one file. Try: icefield dev examples/hello
#[derive(Debug, Parser)]
#[command(name = "icefield", version = VERSION.as_str(), max_term_width = 110)]
#[command(after_help = EXIT_CODES)]
#[cfg_attr(not(feature = "linux"), command(about = "The client of Icefield clusters. Try: icefield login URL"))]
#[command(subcommands = addon::placeholders())]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses a command line, which starts with the program's name, and the environment of this process.
    ///
    /// # Errors
    /// The arguments are wrong, or ask for help or the version. The error prints the message.
    pub(crate) fn from_command_line(command_line: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let mut program = group_commands_in_help(ignore_empty_env_vars(Self::command()));
        let mut command_line = command_line.into_iter();
        let name = command_line.next();
        let typed: Vec<OsString> = command_line.collect();
        // Before the parser, whose errors have hints too. Those of an agent or a git endpoint are for users with their own logins.
        let is_daemon = matches!(typed.first().and_then(|word| word.to_str()), Some("agent" | "git"));
        let mut target = ClusterArgs::typed_in(&typed);
        target.server.retain(|_| !is_daemon);
        target.target_option().into_iter().for_each(output::repeat_in_hints);
        let arguments = guesses::interpret(&program, typed)
            .map_err(|text| clap::Error::raw(ErrorKind::InvalidSubcommand, output::with_target(&text)))?;
        if !arguments.iter().any(|word| word == "--help" || word == "help") {
            program = shorten_help(program);
        }
        let mut matches =
            program.try_get_matches_from_mut(name.into_iter().chain(arguments)).map_err(explain_linux_only)?;
        Self::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut program))
    }

    /// Runs the command and returns the exit code.
    pub(crate) fn run(self) -> Result<u8, CommandError> {
        if let Some((platform, _)) = self.command.delegation()? {
            if platform == Platform::Nomad && self.cluster.context.is_some() {
                return Err(unsupported("--context", platform).hint("select the cluster with NOMAD_ADDR"));
            }
            return Err(addon::forward(platform.name()));
        }
        let cluster = &self.cluster;
        match self.command {
            #[cfg(feature = "linux")]
            Command::Dev(arguments) => commands::dev::run(arguments),
            Command::Init(arguments) => commands::init::run(&arguments),
            Command::Check(arguments) => commands::check::run(&arguments),
            Command::Docs(arguments) => commands::docs::run(&arguments, &Self::command()),
            Command::Library(arguments) => commands::library::run(&arguments),
            Command::Lsp(arguments) => commands::lsp::run(&arguments),
            Command::Login(arguments) => commands::login::run(cluster, &arguments),
            Command::Logout(_) => commands::context::log_out(cluster),
            Command::Whoami(arguments) => commands::context::whoami(cluster, &arguments),
            Command::Context(arguments) => commands::context::run(cluster, &arguments),
            Command::Import(arguments) => commands::import::run(&arguments),
            Command::Completions(arguments) => commands::completions::run(&arguments),
            Command::Status(arguments) => commands::status::run(cluster, &arguments),
            Command::Describe(arguments) => commands::describe::run(cluster, &arguments),
            Command::Logs(arguments) => commands::logs::run(cluster, &arguments),
            Command::Run(arguments) => commands::replica::run::run(cluster, &arguments),
            Command::Exec(arguments) => commands::replica::exec::run(cluster, &arguments),
            Command::Cp(arguments) => commands::replica::cp::run(cluster, &arguments),
            Command::PortForward(arguments) => commands::replica::port_forward::run(cluster, &arguments),
            Command::Top(arguments) => commands::replica::top::run(cluster, &arguments),
            Command::Dashboard(arguments) => commands::dashboard::run(cluster, &arguments),
            #[cfg(feature = "linux")]
            Command::Proxy(arguments) => commands::proxy::run(arguments),
            Command::Explain(arguments) => commands::explain::run(cluster, &arguments),
            Command::Events(arguments) => commands::events::run(cluster, &arguments),
            Command::Plan(arguments) => commands::plan::run(cluster, &arguments),
            Command::Apply(arguments) => commands::apply::run(cluster, &arguments),
            Command::Route(arguments) => commands::route::run(cluster, &arguments),
            Command::Stack(arguments) => commands::stack::run(cluster, &arguments),
            Command::Gitops(arguments) => commands::gitops::run(cluster, &arguments),
            Command::Git(arguments) => commands::git::run(cluster, arguments),
            Command::Rollout(arguments) => commands::rollout::run(cluster, &arguments),
            Command::Job(arguments) => commands::job::run(cluster, &arguments),
            Command::Secret(arguments) => commands::secret::run(cluster, &arguments),
            Command::Volume(arguments) => commands::volume::run(cluster, &arguments),
            Command::Backup(arguments) => commands::backup::run(cluster, &arguments),
            Command::Lock(arguments) => commands::lock::run(&arguments),
            Command::Build(arguments) => commands::build::run(cluster, &arguments),
            Command::Service(arguments) => commands::service::run(cluster, &arguments),
            Command::Auth(arguments) => commands::auth::run(cluster, &arguments),
            Command::Cluster(arguments) => commands::cluster::run(cluster, &arguments),
            Command::Node(arguments) => commands::node::run(cluster, &arguments),
            Command::Install(arguments) => commands::install::run(cluster, &arguments),
            #[cfg(feature = "linux")]
            Command::Machine(arguments) => commands::machine::run(cluster, *arguments),
            #[cfg(feature = "linux")]
            Command::Agent(arguments) => commands::agent::run(*arguments),
            #[cfg(feature = "linux")]
            Command::Server(arguments) => commands::server::run(arguments),
            Command::Compile(arguments) => commands::compile::run(&arguments),
            Command::EvalWorker => {
                let code = icefield_lang::worker_main(&mut std::io::stdin().lock(), &mut std::io::stdout().lock());
                Ok(u8::try_from(code).unwrap_or(1))
            }
        }
    }
}

/// Replaces the error for a command that the client lacks, because "unrecognized" would suggest a typo.
fn explain_linux_only(error: clap::Error) -> clap::Error {
    const LINUX_ONLY: [&str; 9] =
        ["agent", "dev", "keys", "machine", "recover", "restore", "security", "serve", "server"];
    match error.get(ContextKind::InvalidSubcommand).map(ToString::to_string) {
        Some(name) if !cfg!(feature = "linux") && LINUX_ONLY.contains(&name.as_str()) => {
            clap::Error::raw(error.kind(), format!("this icefield is only a client; `{name}` needs the Linux binary\n"))
        }
        _ => error,
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Init(commands::init::InitArgs),
    #[cfg(feature = "linux")]
    Dev(commands::dev::DevArgs),
    Check(commands::check::CheckArgs),
    Docs(commands::docs::DocsArgs),
    Library(commands::library::LibraryArgs),
    Lsp(commands::lsp::LspArgs),
    Login(commands::login::LoginArgs),
    Logout(commands::context::LogoutArgs),
    Whoami(commands::context::WhoamiArgs),
    Context(commands::context::ContextArgs),
    Import(commands::import::ImportArgs),
    Completions(commands::completions::CompletionsArgs),
    Status(commands::status::StatusArgs),
    Describe(commands::describe::DescribeArgs),
    Logs(commands::logs::LogsArgs),
    Exec(commands::replica::exec::ExecArgs),
    Run(commands::replica::run::RunArgs),
    Cp(commands::replica::cp::CpArgs),
    PortForward(commands::replica::port_forward::PortForwardArgs),
    Top(commands::replica::top::TopArgs),
    Dashboard(commands::dashboard::DashboardArgs),
    Explain(commands::explain::ExplainArgs),
    Events(commands::events::EventsArgs),
    Plan(commands::plan::PlanArgs),
    Apply(commands::apply::ApplyArgs),
    Route(commands::route::RouteArgs),
    Stack(commands::stack::StacksArgs),
    Gitops(commands::gitops::GitopsArgs),
    Git(commands::git::GitArgs),
    Rollout(commands::rollout::RolloutArgs),
    Job(commands::job::JobArgs),
    Secret(commands::secret::SecretArgs),
    Volume(commands::volume::VolumeArgs),
    Backup(commands::backup::VolumeBackupArgs),
    Build(commands::build::BuildCommandArgs),
    Lock(commands::lock::LockArgs),
    Service(commands::service::ServiceArgs),
    Auth(commands::auth::AuthArgs),
    Cluster(commands::cluster::ClusterAdminArgs),
    Node(commands::node::NodeArgs),
    Install(commands::install::InstallArgs),
    #[cfg(feature = "linux")]
    Machine(Box<commands::machine::MachineArgs>),
    #[cfg(feature = "linux")]
    Agent(Box<commands::agent::AgentArgs>),
    #[cfg(feature = "linux")]
    Server(commands::server::ServerArgs),
    Compile(commands::compile::CompileArgs),
    /// Evaluates a .star file for another process
    #[command(hide = true)]
    EvalWorker,
    #[cfg(feature = "linux")]
    #[command(hide = true)]
    Proxy(commands::proxy::ProxyArgs),
}

impl Command {
    /// Returns the task for the add-on of another platform, if the options ask for one.
    pub(crate) fn delegation(&self) -> Result<Delegation<'_>, CommandError> {
        match self {
            Self::Plan(arguments) => arguments.delegation(),
            Self::Apply(arguments) => arguments.delegation(),
            Self::Status(arguments) => arguments.delegation(),
            Self::Rollout(arguments) => arguments.delegation(),
            Self::Explain(arguments) => arguments.delegation(),
            Self::Import(arguments) => arguments.delegation(),
            Self::Cluster(arguments) => Ok(arguments.delegation()),
            Self::Compile(arguments) => Ok(arguments.delegation()),
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definitions_agree_with_each_other() {
        Cli::command().debug_assert();
    }

    /// kubectl has 93. A new command must replace another.
    #[test]
    fn there_are_at_most_132_commands() {
        fn count(command: &clap::Command) -> usize {
            let shown = command.get_subcommands().filter(|command| !command.is_hide_set());
            shown.map(count).sum::<usize>().max(1)
        }
        assert!(count(&Cli::command()) <= 132, "{}", count(&Cli::command()));
    }

    /// A heading applies to all options that are declared after it, so those of builds with Nix come last.
    #[test]
    fn only_options_for_builds_are_listed_with_them() {
        const OTHERS: [&str; 9] =
            ["detach", "stop", "data", "yes", "no_wait", "timeout", "version", "out", "allow_unplaced"];
        let program = Cli::command();
        for name in ["dev", "plan", "apply", "build"] {
            let command = program.find_subcommand(name).unwrap();
            let builds = command.get_arguments().filter(|option| option.get_help_heading() == Some("Building"));
            let builds: Vec<&str> = builds.map(|option| option.get_id().as_str()).collect();
            assert!(builds.contains(&"nixpkgs"), "{name}: {builds:?}");
            assert!(!builds.iter().any(|option| OTHERS.contains(option)), "{name}: {builds:?}");
        }
    }
}
