use std::net::{Ipv4Addr, SocketAddr};

use clap::{Args, Subcommand};
use icefield::render::count;
use icefield::{CommandError, connect, daemon, output};
use icefield_clock::ClockMeter;

use crate::install::{self, Location, NAMESPACE};
use crate::manifests::yaml;
use crate::{Kubernetes, controller};

/// Schedules the pods of a Kubernetes cluster with Icefield
///
/// A controller chooses the nodes of new pods, and kube-scheduler checks and binds them. The controller also drives canary and
/// blue/green rollouts. While it is down, pods are scheduled as usual.
#[derive(Debug, Args)]
pub(crate) struct SchedulerArgs {
    /// The kubeconfig context; the current one if `None`.
    #[arg(from_global)]
    context: Option<String>,
    #[command(subcommand)]
    command: SchedulerCommand,
}

#[derive(Debug, Subcommand)]
enum SchedulerCommand {
    /// Installs the scheduler: two pods, their RBAC rules and an admission webhook
    Install {
        /// An image whose entry point is icefield-kubernetes
        #[arg(long, required_unless_present = "address", conflicts_with = "address")]
        image: Option<String>,
        /// Create no pods; the API server calls your own `icefield kubernetes scheduler run` at this address
        #[arg(long, value_name = "HOST:PORT", value_parser = address)]
        address: Option<Location>,
        /// Print the manifests instead. They contain the webhook's private key
        #[arg(long)]
        print: bool,
    },
    /// Uninstalls the scheduler and removes its scheduling gate from pending pods
    Uninstall,
    /// Runs one controller instance in the foreground
    Run {
        /// The HTTPS listen address for the webhook and /metrics
        #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:8443")]
        listen: SocketAddr,
    },
    /// Keeps a node label up to date with this machine's clock grade
    ///
    /// Run it on each node with chrony. Pods with a clock requirement are only scheduled on nodes whose label meets it.
    Clock {
        /// The name of this machine's node
        #[arg(long, value_name = "NAME")]
        node: String,
        /// The address of chronyd's command port, used to read the clock error
        #[arg(long, env = "ICEFIELD_CHRONY", value_name = "ADDRESS:PORT", default_value = icefield_clock::CHRONY_ADDRESS)]
        chrony: std::net::SocketAddr,
    },
}

fn address(text: &str) -> Result<Location, &'static str> {
    let (host, port) = text.rsplit_once(':').ok_or("missing port")?;
    let host = icefield_spec::Host::new(host).map_err(|_| "invalid host name or IP address")?;
    Ok(Location::Address(host.to_string(), port.parse().map_err(|_| "invalid port")?))
}

pub(crate) fn run(arguments: &SchedulerArgs) -> Result<u8, CommandError> {
    let api = async || Kubernetes::connect(arguments.context.as_deref()).await;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            SchedulerCommand::Install { image, address, print } => {
                let location = address.clone().unwrap_or_else(|| Location::Image(image.clone().unwrap_or_default()));
                let objects = install::objects(&location)
                    .map_err(|error| CommandError::caused_by("cannot generate a certificate", &error))?;
                if *print {
                    return output::content(&yaml(&objects));
                }
                let api = api().await?;
                for object in &objects {
                    api.apply(object).await.map_err(|error| CommandError::new(format!("{}: {error}", object.id())))?;
                }
                let next = match location {
                    Location::Image(_) => String::new(),
                    Location::Address(host, port) => {
                        let listen = SocketAddr::new(host.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port);
                        format!("; now start `icefield kubernetes scheduler run --listen {listen}` on {host}")
                    }
                };
                output::line(&format!("installed the Icefield scheduler in namespace {NAMESPACE}{next}"))
            }
            SchedulerCommand::Uninstall => {
                let freed = install::uninstall(&api().await?).await?;
                output::line(&format!(
                    "uninstalled the Icefield scheduler and ungated {}",
                    count(freed as u64, "waiting pod")
                ))
            }
            SchedulerCommand::Run { listen } => {
                daemon::log_to_stderr();
                let listener = tokio::net::TcpListener::bind(listen).await;
                let listener =
                    listener.map_err(|error| CommandError::caused_by(format!("cannot listen on {listen}"), &error))?;
                let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
                let identity =
                    format!("{}_{}_{}", host.trim(), std::process::id(), jiff::Timestamp::now().as_millisecond());
                Ok(controller::run(
                    api().await?,
                    identity,
                    listener,
                    futures_util::FutureExt::map(daemon::shutdown_signal(), |_| ()),
                )
                .await?)
            }
            SchedulerCommand::Clock { node, chrony } => {
                daemon::log_to_stderr();
                let mut meter = ClockMeter::new(*chrony);
                let mut ticks = tokio::time::interval(ClockMeter::INTERVAL);
                let next_grade = async || {
                    ticks.tick().await;
                    meter.measure().await.grade()
                };
                let end = futures_util::FutureExt::map(daemon::shutdown_signal(), |_| ());
                Ok(crate::clock::maintain_label(&api().await?, node, next_grade, end).await?)
            }
        }
    })?;
    Ok(0)
}
