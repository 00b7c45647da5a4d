//! Commands for machines that boot from a pool's image: their seeds, and virtual ones on this computer.

mod autoscale;
mod cloud;
mod console;
mod create;
mod image;
mod join;
mod manage;
mod seed;
mod serve;
mod site;

use clap::{Args, Subcommand};
use icefield_command::CommandError;
use icefield_spec::Name;

use crate::args::{ClusterArgs, JsonArgs};

/// Provisions cloud machines and local VMs, and builds images
///
/// All machines of a pool boot the same image (`icefield machine image build`). Each gets its identity from a seed: a name, an address, a
/// host key and a join token.
#[derive(Debug, Args)]
pub(crate) struct MachineArgs {
    #[command(subcommand)]
    command: MachineCommand,
}

#[derive(Debug, Subcommand)]
enum MachineCommand {
    Plan(cloud::CloudPlanArgs),
    Apply(cloud::CloudApplyArgs),
    Create(Box<create::CreateArgs>),
    /// Lists the virtual machines on this computer
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    Console(console::ConsoleArgs),
    /// Powers off a VM, and keeps its disk
    Stop {
        /// The machine
        name: Name,
    },
    /// Starts a VM, and its network and local cluster if they are down
    Start {
        /// The machine
        name: Name,
    },
    Destroy(manage::DestroyArgs),
    Autoscale(autoscale::AutoscaleArgs),
    Image(Box<super::machine::image::ImageArgs>),
    Seed(seed::SeedArgs),
    Serve(serve::ServeSeedsArgs),
    Join(join::JoinArgs),
    /// Waits for a server, and sets this machine's clock by it
    #[command(hide = true)]
    SetClock {
        /// The servers and their CA, as JSON
        check: String,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: MachineArgs) -> Result<u8, CommandError> {
    match arguments.command {
        MachineCommand::Plan(arguments) => return cloud::plan(cluster, &arguments),
        MachineCommand::Apply(arguments) => cloud::apply(cluster, &arguments),
        MachineCommand::Create(arguments) => create::run(cluster, &arguments),
        MachineCommand::List { json } => manage::list(json),
        MachineCommand::Console(arguments) => console::run(&arguments),
        MachineCommand::Stop { name } => manage::stop(&name),
        MachineCommand::Start { name } => manage::start(&name),
        MachineCommand::Destroy(arguments) => manage::destroy(&arguments),
        MachineCommand::Autoscale(arguments) => autoscale::run(cluster, arguments),
        MachineCommand::Image(arguments) => return super::machine::image::run(cluster, &arguments),
        MachineCommand::Seed(arguments) => seed::run(cluster, &arguments),
        MachineCommand::Serve(arguments) => serve::run(&arguments),
        MachineCommand::Join(arguments) => return join::run(arguments),
        MachineCommand::SetClock { check } => join::set_clock(&check),
    }
    .map(|()| 0)
}
