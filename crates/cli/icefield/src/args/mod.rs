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

use std::path::PathBuf;

use clap::Args;
use icefield_spec::StackName;

/// The option that names the cluster to talk to.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// Server URL, repeatable [default: the local dev cluster, else the cluster you logged in to]
    #[arg(long, global = true, env = "ICEFIELD_SERVER", value_delimiter = ',', value_name = "URL")]
    pub server: Vec<String>,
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
