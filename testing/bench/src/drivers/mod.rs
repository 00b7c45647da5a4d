//! Benchmarks of containers and microVMs. Most times come from the records in the replicas' directories, so they contain
//! no delay of the control plane.

mod adopt;
mod container;
mod microvm;
mod network;
mod node;
mod podman;

use clap::Subcommand;

use crate::{Common, Failure, print};

#[derive(Debug, Subcommand)]
pub(crate) enum DriverBenchmark {
    /// Starts and exits of containers: goals a median at most 20 ms above `podman run -d`, each exit among 200 known
    /// within 300 ms, and a closure started in 0.5 s without an image. Needs `podman`, `nix` and a static BusyBox
    ContainerStart(container::ContainerArguments),
    /// Starts of microVMs: goals a median of 20 ms from the agent's decision to QEMU's start, and 50 at once on one
    /// node. Needs QEMU, `apt-get` and a static BusyBox
    MicrovmStart(microvm::MicrovmArguments),
    /// An agent that restarts over 200 replicas, 50 of them containers and 10 microVMs: goal all taken over in 1 s, and
    /// none restarted. Needs `podman`, QEMU, `apt-get` and a static BusyBox
    Adopt(adopt::AdoptArguments),
    /// Throughput and latency between containers on installed machines: goal 90 % of the throughput of a hand-configured bridge and
    /// WireGuard tunnel. Needs root, iperf3 and the programs of the acceptance suite
    Network(network::NetworkArguments),
    /// Starts of a container with its own address on an installed machine, compared with another build: goal at most 100 ms slower
    NetworkStart(network::StartArguments),
}

/// Runs a benchmark, and prints its report.
pub(crate) fn run(common: &Common, benchmark: &DriverBenchmark) -> Result<(), Failure> {
    match benchmark {
        DriverBenchmark::ContainerStart(arguments) => print(common, &container::measure(common, *arguments)?),
        DriverBenchmark::MicrovmStart(arguments) => print(common, &microvm::measure(common, arguments)?),
        DriverBenchmark::Network(arguments) => print(common, &network::measure(common, arguments)?),
        DriverBenchmark::NetworkStart(arguments) => print(common, &network::measure_start(common, arguments)?),
        DriverBenchmark::Adopt(arguments) => print(common, &adopt::measure(common, arguments)?),
    }
}
