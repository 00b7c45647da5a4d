use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use icefield_command::CommandError;
use icefield_dev_cluster::{DevGit, DevSecrets, Registry};
use icefield_spec::Millis;

use crate::args::SourceArgs;
use crate::args::build::BuildArgs;
use crate::compose::ComposeArgs;
use crate::dev;
use crate::dev::Options;
use crate::output::Terminal;
use crate::source::Source;

/// Runs a local development cluster
///
/// Starts servers and an agent for each declared node, and applies FILE whenever it or its source code changes. Ctrl-C stops everything. In a second terminal,
/// `icefield status`, `plan`, `apply`, `explain`, `logs` and `events` find the cluster automatically.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    compose: ComposeArgs,
    /// Persist the cluster's state in this directory across restarts
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Start agents for only N of the declared nodes, some of every kind
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    sample: Option<u32>,
    /// Set a secret that FILE uses: NAME=VALUE, or NAMESPACE/NAME=VALUE. The value is visible to other local processes. Unset secrets get
    /// random values
    #[arg(long, value_name = "NAME=VALUE")]
    secret: Vec<String>,
    /// The number of servers: one or three
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = servers)]
    servers: u8,
    /// Keep the waiting times of production's rollouts, such as ten healthy seconds for a new revision
    #[arg(long, env = "ICEFIELD_PRODUCTION_TIMING")]
    production_timing: bool,
    /// Accept `git push`, and print the remote to add. Without FILE, the cluster has two nodes and a gateway for `*.localhost`
    #[arg(long)]
    push: bool,
    /// With --push: the file with your public SSH key; by default those in ~/.ssh
    #[arg(long, value_name = "FILE", requires = "push")]
    ssh_key: Vec<PathBuf>,
    /// Return once everything is healthy, and keep the cluster running in the background
    #[arg(long, help_heading = "Running in the background")]
    detach: bool,
    /// With --detach: the timeout for everything to become healthy
    #[arg(long, value_name = "TIME", default_value = "5m", help_heading = "Running in the background")]
    timeout: Millis,
    /// Stop the cluster that runs in the background (the one in --data, if that is given)
    #[arg(long, conflicts_with = "detach", help_heading = "Running in the background")]
    stop: bool,
    #[command(flatten)]
    build: BuildArgs,
    /// This is the background process of --detach
    #[arg(long, hide = true)]
    background: bool,
    /// Remove the data directory when the cluster stops
    #[arg(long, hide = true)]
    temporary: bool,
    #[command(subcommand)]
    command: Option<DevCommand>,
}

#[derive(Debug, Subcommand)]
enum DevCommand {
    /// Simulates a power failure: kills a node's agent and replicas
    KillNode(DevNodeArgs),
    /// Starts a node again after kill-node
    StartNode(DevNodeArgs),
    /// Prints the cluster's API token
    ///
    ///   curl -H "Authorization: Bearer $(icefield dev token)" http://127.0.0.1:PORT/v1/status
    #[command(verbatim_doc_comment)]
    Token {
        /// The cluster's data directory, if several clusters run
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
}

/// A node of a dev cluster.
#[derive(Debug, Args)]
struct DevNodeArgs {
    /// The node
    name: String,
    /// The cluster's data directory, if several clusters run
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

pub(crate) fn run(mut arguments: DevArgs) -> Result<u8, CommandError> {
    match &arguments.command {
        Some(DevCommand::KillNode(node)) => {
            return icefield_dev_cluster::cut_power(&node.name, node.data.as_deref(), &Terminal).map(|()| 0);
        }
        Some(DevCommand::StartNode(node)) => {
            return icefield_dev_cluster::restore_power(&node.name, node.data.as_deref(), &Terminal).map(|()| 0);
        }
        Some(DevCommand::Token { data }) => return dev::print_token(data.as_deref()),
        None => {}
    }
    if arguments.stop {
        return icefield_dev_cluster::stop(arguments.data, &Terminal).map(|()| 0);
    }
    if arguments.background {
        // A separate session keeps the cluster running when the terminal is closed.
        rustix::process::setsid()
            .map_err(|error| CommandError::caused_by("cannot detach from the terminal", &error))?;
    }
    let git = arguments.push.then(|| DevGit::new(&arguments.ssh_key)).transpose()?;
    // The file in this directory is the one that will be pushed.
    if git.is_some() && arguments.source.file.as_os_str() == "." {
        arguments.source.file = DevGit::fleet()?;
    }
    let source = Source::find_project(&arguments.source, &arguments.compose)?;
    let temporary = arguments.temporary || arguments.data.is_none();
    let data = match &arguments.data {
        Some(data) => data.clone(),
        None => Registry::open()?.temporary_data(),
    };
    let options = Options {
        source,
        data,
        temporary,
        sample: arguments.sample,
        build: icefield_build::BuildOptions { live_binds: true, ..arguments.build.options() },
        servers: arguments.servers,
        production_timing: arguments.production_timing,
        secrets: DevSecrets::parse(&arguments.secret)?,
        git,
    };
    if arguments.detach {
        let background = background(&arguments, &options);
        return dev::detach(&options, &background, arguments.timeout.duration());
    }
    dev::run(&options)
}

/// Returns the arguments of the background process.
fn background(arguments: &DevArgs, options: &Options) -> Vec<OsString> {
    let file =
        if options.source.project_name().is_some() { arguments.source.file.as_path() } else { options.source.path() };
    let mut all: Vec<OsString> = vec![file.into(), "--data".into(), options.data.clone().into()];
    all.extend(["--servers".into(), options.servers.to_string().into()]);
    if options.temporary {
        all.push("--temporary".into());
    }
    if options.production_timing {
        all.push("--production-timing".into());
    }
    if let Some(sample) = options.sample {
        all.extend(["--sample".into(), sample.to_string().into()]);
    }
    if let Some(git) = &options.git {
        all.push("--push".into());
        all.extend(git.keys.iter().flat_map(|file| ["--ssh-key".into(), file.into()]));
    }
    all.extend(options.build.arguments());
    all.extend(arguments.compose.arguments());
    for define in &arguments.source.define {
        all.extend(["-D".into(), define.into()]);
    }
    for secret in &arguments.secret {
        all.extend(["--secret".into(), secret.into()]);
    }
    all
}

fn servers(text: &str) -> Result<u8, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        _ => Err("must be 1 or 3".into()),
    }
}
