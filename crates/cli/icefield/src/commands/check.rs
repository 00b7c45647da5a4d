use clap::Args;
use icefield_command::CommandError;
use icefield_command::paint::style;

use crate::args::{JsonArgs, SourceArgs};
use crate::compose::ComposeArgs;
use crate::output;
use crate::render::count;
use crate::source::{Evaluated, Source};

/// Validates a file, and summarizes what it declares
///
/// Needs no cluster, and changes nothing.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    compose: ComposeArgs,
    #[command(flatten)]
    json: JsonArgs,
}

pub(crate) fn run(arguments: &CheckArgs) -> Result<u8, CommandError> {
    let source = Source::find_project(&arguments.source, &arguments.compose)?;
    let Evaluated { spec, infrastructure, .. } = source.load()?;
    // Only a warning: priorities that are already applied are allowed, and only a cluster knows those.
    for problem in spec.excessive_priorities(None).iter() {
        let head = style("warning:").for_stderr().yellow().bold();
        output::print_to_stderr(&format!("{head} {}: {problem}\n", source.origin().display()));
    }
    if arguments.json.json {
        output::json_text(&spec.canonical_json())?;
    } else {
        // The ports are part of the applied spec, so the revision matches only with them.
        let spec = spec.resolve();
        let daemons = spec.services.values().filter(|service| service.daemon).count() as u64;
        let daemons = if daemons > 0 { format!(" and {}", count(daemons, "daemon")) } else { String::new() };
        let machines: u64 = infrastructure.kubernetes.values().map(|pool| u64::from(pool.count)).sum();
        let others = [
            (spec.jobs.len() as u64, "job"),
            (machines, "Kubernetes machine"),
            (infrastructure.resources.len() as u64, "Terraform resource"),
        ];
        let others = others
            .map(|(number, noun)| if number > 0 { format!(", {}", count(number, noun)) } else { String::new() })
            .concat();
        output::line(&format!(
            "{}: cluster {}, {}, {} with {}{daemons}{others}; spec {}",
            source.origin().display(),
            spec.cluster,
            count(spec.node_count(), "node"),
            count(spec.services.len() as u64, "service"),
            count(spec.replica_count(), "replica"),
            spec.revision().short(),
        ))?;
    }
    Ok(0)
}
