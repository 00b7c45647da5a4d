use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_fleet::pool_image::{ImageOptions, ImageOrigin, PoolImage, find_pool};
use icefield_provision::image::Format;
use icefield_spec::Name;
use serde::Serialize;

use crate::args::build::BuildArgs;
use crate::args::builders::BuildersArgs;
use crate::args::{ClusterArgs, JsonArgs, SourceArgs};
use crate::build_view::BuildView;
use crate::source::{Evaluated, Source};
use crate::{connect, output};

/// Builds the boot image for a pool's machines
///
/// An image contains the pool's base and the icefield binary, but no identity or secret: each machine gets those at boot, from `icefield
/// machine seed`.
#[derive(Debug, Args)]
pub(crate) struct ImageArgs {
    #[command(subcommand)]
    command: ImageCommand,
}

#[derive(Debug, Subcommand)]
enum ImageCommand {
    /// Builds a pool's image, unless it was built from the same input before, and prints the paths of its files
    Build {
        /// The pool
        pool: Name,
        #[command(flatten)]
        source: SourceArgs,
        /// The format: a disk for QEMU, bare metal or a cloud, or a kernel and initrd for netboot [default: the `image` of the pool's base,
        /// or else qcow2]
        #[arg(long, value_parser = PossibleValuesParser::new(Format::ALL.map(|format| format.name)).map(format))]
        format: Option<Format>,
        /// Only evaluate a NixOS image, and print its derivation
        #[arg(long, conflicts_with = "json")]
        dry_run: bool,
        /// Upload the image to the cluster's cache, or fetch it from there if it was built from the same input
        #[arg(long, conflicts_with = "dry_run")]
        share: bool,
        #[command(flatten)]
        json: JsonArgs,
        #[command(flatten)]
        options: BuildArgs,
        #[command(flatten)]
        builders: BuildersArgs,
    },
}

/// The result as JSON.
#[derive(Debug, Serialize)]
struct ImageJson<'a> {
    schema: u32,
    #[serde(flatten)]
    image: &'a PoolImage,
    /// The names of the files in the image's directory that a machine boots from.
    files: &'a [&'a str],
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ImageArgs) -> Result<u8, CommandError> {
    let ImageCommand::Build { pool, source, format: chosen, dry_run, share, json, options, builders } =
        &arguments.command;
    let source = Source::find(source)?;
    let share = share.then(|| connect::require(cluster)).transpose()?;
    let mut options = ImageOptions { build: options.on(builders, cluster)?, share };
    let Evaluated { spec, infrastructure, .. } = source.load()?;
    let spec = infrastructure.image_spec(&spec, pool).unwrap_or(spec);
    let declared = find_pool(&spec, pool)?.machine.base.as_ref().and_then(|base| spec.bases.get(base)?.image.clone());
    let format = chosen.or_else(|| declared.map(format)).unwrap_or(Format::QCOW2);
    options.build.evaluate_only = *dry_run;
    let image = options.get(&spec, source.directory(), pool, format, &BuildView::new(options.build.logs))?;
    if *dry_run {
        return output::line(&image.directory.to_string_lossy()).map(|()| 0);
    }
    let files = format.disk.map_or_else(|| vec!["kernel", "initrd", "cmdline"], |disk| vec![disk]);
    if json.json {
        output::json(&ImageJson { schema: 1, image: &image, files: &files })?;
        return Ok(0);
    }
    output::print_to_stderr(&format!("{}\n", summary(pool, &image)));
    for file in files {
        output::line(&image.directory.join(file).to_string_lossy())?;
    }
    Ok(0)
}

/// Returns a line that says where the image of a pool came from.
pub(super) fn summary(pool: &Name, image: &PoolImage) -> String {
    let origin = match image.origin {
        ImageOrigin::Built => "is built",
        ImageOrigin::Unchanged => "is unchanged",
        ImageOrigin::Fetched => "came from the cluster's cache",
    };
    format!("{} the image of {pool} {origin}", style("✓").green())
}

fn format(name: String) -> Format {
    Format::ALL.into_iter().find(|format| format.name == name).expect("the parser allows only these names")
}
