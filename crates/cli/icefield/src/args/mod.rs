//! Options that several commands share.

pub(crate) mod build;
pub(crate) mod builders;
#[cfg(feature = "linux")]
pub(crate) mod clock;
pub(crate) mod desired_spec;
#[cfg(feature = "linux")]
pub(crate) mod guest;
pub(crate) mod solver;
pub(crate) mod time;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_command::environment::variable;
use icefield_spec::StackName;

/// The options that name the cluster to talk to.
#[derive(Debug, Clone, Default, Args)]
pub struct ClusterArgs {
    /// The cluster: a context, with --on kubernetes that of the kubeconfig
    #[arg(long, global = true, value_name = "NAME", display_order = 900)]
    pub context: Option<String>,
    /// Server URL, repeatable, instead of a context
    #[arg(
        long,
        global = true,
        env = "ICEFIELD_SERVER",
        value_delimiter = ',',
        value_name = "URL",
        display_order = 901
    )]
    pub server: Vec<String>,
    /// The source file of the command, whose dev cluster counts before that of the working directory.
    #[arg(skip)]
    pub(crate) source: Option<PathBuf>,
}

impl ClusterArgs {
    /// Returns the options that name these servers.
    pub(crate) const fn of_servers(server: Vec<String>) -> Self {
        Self { context: None, server, source: None }
    }

    /// Finds the options in a command line that cannot be parsed, or not yet.
    pub(crate) fn typed_in(words: &[OsString]) -> Self {
        let words = words.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
        let words: Vec<&str> = words.flat_map(|word| word.splitn(2, '=')).collect();
        let values = |option| words.array_windows().filter(move |[name, _]| *name == option).map(|[_, value]| *value);
        let server = values("--server").flat_map(|urls| urls.split(',')).map(str::to_owned).collect();
        Self { context: values("--context").next().map(str::to_owned), server, source: None }
    }

    /// Returns the option that selects the cluster, as a user would type it.
    pub(crate) fn target_option(&self) -> Option<String> {
        let server = (!self.server.is_empty()).then(|| format!("--server {}", self.server.join(",")));
        self.context.as_ref().map(|name| format!("--context {name}")).or(server)
    }

    /// Returns the options for a command that applies `file`.
    pub(crate) fn for_source(&self, file: &Path) -> Self {
        Self { source: std::fs::canonicalize(file).ok(), ..self.clone() }
    }

    /// Returns the context that the option or the environment names. The variable is not an alias of the option, because it must not
    /// select a kubeconfig context.
    pub(crate) fn context_name(&self) -> Option<String> {
        let from_environment = || variable("ICEFIELD_CONTEXT").map(|name| name.to_string_lossy().into_owned());
        self.context.clone().or_else(from_environment)
    }

    /// Returns the options as arguments for another process.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = String> {
        let context = self.context.iter().map(|name| format!("--context={name}"));
        context.chain(self.server.iter().map(|url| format!("--server={url}")))
    }
}

/// A source file and the variables passed into it.
#[derive(Debug, Clone, Args)]
pub struct SourceArgs {
    /// A .star file, a directory with icefield.star, or a spec as JSON (`icefield check --json` prints one). `dev`, `check`, `plan`
    /// and `apply` also take a Compose file or its directory.
    #[arg(value_name = "FILE", default_value = ".")]
    pub file: PathBuf,
    /// Set var("NAME") in the file; may be repeated.
    #[arg(short = 'D', long = "define", value_name = "NAME=VALUE")]
    pub define: Vec<String>,
}

/// The option that names one of a cluster's stacks.
#[derive(Debug, Clone, Args)]
pub(crate) struct StackArgs {
    /// A team's stack instead of the fleet's: `shop` or `shop/blog` in the namespace shop, `shop@staging` in its
    /// environment shop-staging
    #[arg(short, long, value_name = "NAME")]
    pub(crate) stack: Option<StackName>,
}

/// The option for JSON output of commands that only read.
#[derive(Debug, Clone, Copy, Args)]
pub struct JsonArgs {
    /// Print JSON with stable field names; `schema` is the version of the format.
    #[arg(long)]
    pub json: bool,
}

/// The option that allows stale reads.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct StaleArgs {
    /// Allow a stale read from a single server, which works without quorum and reports its age. By default, reads are linearizable: they
    /// include every acknowledged change.
    #[arg(long)]
    pub(crate) stale: bool,
}
