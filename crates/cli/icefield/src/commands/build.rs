use std::path::PathBuf;

use clap::Args;
use icefield_build::{BuildOutput, Scope};
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_nix::Built;
use icefield_spec::Spec;
use serde::Serialize;

use crate::args::build::BuildArgs;
use crate::args::builders::BuildersArgs;
use crate::args::{ClusterArgs, JsonArgs, SourceArgs};
use crate::build_view::BuildView;
use crate::output;
use crate::render::{count, size};
use crate::source::Source;

/// Builds a file's Nix outputs, once for all nodes
///
/// Builds every base, service and job. Results with unchanged inputs are not evaluated again. `apply` and `plan` build automatically; this
/// command needs no cluster, and publishes the results to a binary cache, or as a spec with all store paths (--out).
#[derive(Debug, Args)]
pub(crate) struct BuildCommandArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    json: JsonArgs,
    /// Skip bases
    #[arg(long)]
    no_bases: bool,
    /// Only evaluate, and print the derivations
    #[arg(long, conflicts_with = "out")]
    dry_run: bool,
    /// Write the spec to a file, with the store paths of the results; `icefield apply SPEC` then builds nothing
    #[arg(long, value_name = "SPEC")]
    out: Option<PathBuf>,
    #[command(flatten)]
    build: BuildArgs,
    #[command(flatten)]
    builders: BuildersArgs,
}

/// The result as JSON.
#[derive(Debug, Serialize)]
struct BuildJson<'a> {
    schema: u32,
    /// The number of results that were evaluated and built now.
    evaluated: usize,
    /// The number of cached results.
    known: usize,
    built: &'a [Built],
    spec: &'a Spec,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &BuildCommandArgs) -> Result<u8, CommandError> {
    let source = Source::find(&arguments.source)?;
    let mut spec = source.load()?.spec;
    let scope = Scope { directory: source.directory(), bases: !arguments.no_bases };
    let view = BuildView::new(arguments.build.logs);
    let mut build = arguments.build.on(&arguments.builders, cluster)?;
    build.evaluate_only = arguments.dry_run;
    let BuildOutput { built, cache_hits, .. } = build.build(&mut spec, &scope, &view)?;
    if let Some(path) = &arguments.out {
        let text = format!("{}\n", serde_json::to_string_pretty(&spec).expect("a spec can be written as JSON"));
        std::fs::write(path, text)
            .map_err(|error| CommandError::caused_by(format!("cannot write {}", path.display()), &error))?;
    }
    let evaluated = built.len() - cache_hits;
    if arguments.json.json {
        output::json(&BuildJson { schema: 1, evaluated, known: cache_hits, built: &built, spec: &spec })?;
        return Ok(0);
    }
    for one in &built {
        let kind = one.kind.name();
        let name = &one.name;
        let path = &one.path;
        let paths = count(one.closure.paths.len() as u64, "path");
        let size = size(one.closure.size());
        let closure = if arguments.dry_run { String::new() } else { format!(", {paths} with {size}") };
        output::line(&format!("{kind} {name} ({}): {path}{closure}", one.system))?;
    }
    let done = style("✓").green();
    output::line(&match built.len() {
        0 => "nothing to build".to_owned(),
        _ if arguments.dry_run => format!("{done} {evaluated} evaluated"),
        _ => format!("{done} {evaluated} built, {cache_hits} cached"),
    })?;
    Ok(0)
}
