use std::net::{Ipv4Addr, SocketAddr};

use clap::{Args, Subcommand};
use icefield::args::ClusterArgs;
use icefield::platform::ChronyArgument;
use icefield::render::count;
use icefield::{CommandError, connect, daemon, output};
use icefield_api::RiskLevel;
use icefield_client::Client;
use icefield_clock::ClockMeter;
use icefield_spec::{Millis, Name};

use crate::advice::{Advice, carry};
use crate::install::{self, Location, NAMESPACE};
use crate::manifests::yaml;
use crate::rollouts::Scope;
use crate::{Kubernetes, controller};

/// Has Icefield place the pods of a Kubernetes cluster
///
/// The bridge is a controller. It chooses the nodes of new pods, and the scheduler of Kubernetes checks and binds them. It also
/// takes the steps of canary and blue/green updates. While it is away, pods are scheduled as usual.
#[derive(Debug, Args)]
pub(crate) struct BridgeArgs {
    /// The context of the kubeconfig, if not its current one
    #[arg(long, value_name = "NAME", global = true)]
    context: Option<String>,
    #[command(subcommand)]
    command: BridgeCommand,
}

#[derive(Debug, Subcommand)]
enum BridgeCommand {
    /// Makes the bridge's objects: two pods, their permissions and a webhook
    Install {
        /// An image whose entry point is icefield-kubernetes
        #[arg(long, required_unless_present = "address", conflicts_with = "address")]
        image: Option<String>,
        /// Make no pods; the API server reaches your own `icefield bridge run` here
        #[arg(long, value_name = "HOST:PORT", value_parser = address)]
        address: Option<Location>,
        /// Print the objects instead. They contain the key of the webhook
        #[arg(long)]
        print: bool,
    },
    /// Removes the bridge, and frees the pods that wait for it
    Uninstall,
    /// Runs one instance, until it gets a signal
    Run {
        /// The address for the webhook and for /metrics, by HTTPS
        #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:8443")]
        listen: SocketAddr,
    },
    /// Keeps the grade of this machine's clock as a label of its node, until it gets a signal
    ///
    /// Run it on each node with chrony. Pods that require a clock go only to nodes whose label is good enough.
    Clock {
        /// The name of this machine's node
        #[arg(long, value_name = "NAME")]
        node: String,
        #[command(flatten)]
        chrony: ChronyArgument,
    },
    /// Carries the risks and forecasts of an Icefield cluster over
    ///
    /// Nodes with the names of endangered ones are marked. For each service of which more replicas are expected, pods of low
    /// priority keep the room free. Both stay as they are until this runs again.
    Carry {
        /// The first namespace of the declaration on Kubernetes [default: the cluster's name]
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
        /// The time ahead for which room is reserved
        #[arg(long, value_name = "TIME", default_value = "15m")]
        ahead: Millis,
    },
}

fn address(text: &str) -> Result<Location, &'static str> {
    let (host, port) = text.rsplit_once(':').ok_or("it has no port")?;
    let host = icefield_spec::Host::new(host).map_err(|_| "it begins with neither a name nor an address")?;
    Ok(Location::Address(host.to_string(), port.parse().map_err(|_| "its port is no number")?))
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &BridgeArgs) -> Result<u8, CommandError> {
    let api = async || Kubernetes::connect(arguments.context.as_deref()).await;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            BridgeCommand::Install { image, address, print } => {
                let location = address.clone().unwrap_or_else(|| Location::Image(image.clone().unwrap_or_default()));
                let objects = install::objects(&location)
                    .map_err(|error| CommandError::caused_by("cannot make a certificate", &error))?;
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
                        format!("; now start `icefield bridge run --listen {listen}` on {host}")
                    }
                };
                output::line(&format!("the bridge is installed in the namespace {NAMESPACE}{next}"))
            }
            BridgeCommand::Uninstall => {
                let freed = install::uninstall(&api().await?).await?;
                output::line(&format!("the bridge is removed; it has freed {}", count(freed as u64, "waiting pod")))
            }
            BridgeCommand::Run { listen } => {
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
            BridgeCommand::Clock { node, chrony } => {
                daemon::log_to_stderr();
                let mut meter = ClockMeter::new(chrony.chrony);
                let mut ticks = tokio::time::interval(ClockMeter::INTERVAL);
                let next_grade = async || {
                    ticks.tick().await;
                    meter.measure().await.grade()
                };
                let end = futures_util::FutureExt::map(daemon::shutdown_signal(), |_| ());
                Ok(crate::clock::keep_label(&api().await?, node, next_grade, end).await?)
            }
            BridgeCommand::Carry { namespace, ahead } => {
                let (name, advice) = advice(&connect::require(cluster)?, *ahead).await?;
                let stack = namespace
                    .clone()
                    .or(name)
                    .ok_or_else(|| CommandError::new("nothing is applied to the Icefield cluster"))?;
                let scope = Scope { stack: Some(stack.to_string()), namespaces: Vec::new() };
                let changes = carry(&api().await?, &scope, &advice).await?;
                output::line(&if changes.is_empty() { "No changes.".into() } else { changes.join("\n") })
            }
        }
    })?;
    Ok(0)
}

/// Returns the name of an Icefield cluster, and what it expects within `ahead`.
async fn advice(client: &Client, ahead: Millis) -> Result<(Option<Name>, Advice), CommandError> {
    let status = client.status(None, connect::NO_WAIT).await?;
    let mut advice = Advice::default();
    for node in &status.nodes {
        let level = node.risk.as_ref().map(|risk| if risk.level == RiskLevel::High { "high" } else { "raised" });
        advice.risks.insert(node.name.to_string(), level);
    }
    let until = jiff::Timestamp::now().as_millisecond().unsigned_abs().saturating_add(ahead.get());
    for service in status.services.iter().filter(|service| service.auto.is_some()) {
        let forecast = client.forecast(&service.name).await?;
        let soon = forecast.changes.iter().filter(|(at, _)| at.millis() <= until).map(|(_, replicas)| *replicas);
        advice
            .replicas
            .insert(service.name.clone(), soon.fold(forecast.proposed.unwrap_or(forecast.replicas), u32::max));
    }
    Ok((status.cluster, advice))
}
