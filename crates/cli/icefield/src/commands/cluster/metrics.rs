use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use icefield_api::operations::{ListServers};
use icefield_client::{Client, MetricsOf};
use icefield_fs::{write_private};
use icefield_metrics::files::{prometheus_config};
use icefield_plan::{ReplicaId};
use icefield_spec::{Name, ReplicaIndex};

use crate::commands::naming::{full_name, service_or_replica};
use crate::args::{ClusterArgs};
use crate::command_error::{CommandError};
use crate::{connect, output};

/// Prints metrics, or sets up a Prometheus for them
#[derive(Debug, Args)]
pub(crate) struct MetricsArgs {
    #[command(subcommand)]
    command: MetricsCommand,
}

#[derive(Debug, Subcommand)]
enum MetricsCommand {
    /// Prints the metrics of the cluster, of a node, or of a replica itself, as Prometheus gets them
    Show {
        /// A service that declares its metrics, or one of its replicas: web/2
        #[arg(value_name = "SERVICE[/N]")]
        replica: Option<String>,
        /// A node, with what its replicas use
        #[arg(long, conflicts_with = "replica")]
        node: Option<Name>,
    },
    /// Writes the configuration of a Prometheus that finds all servers, nodes and services by itself
    Prometheus {
        /// The directory to write prometheus.yml to
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Scrape nodes at this port, which `icefield agent --metrics` opens, and not through the servers
        #[arg(long, value_name = "PORT")]
        agent_port: Option<u16>,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &MetricsArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let text = match &arguments.command {
            MetricsCommand::Prometheus { out, agent_port } => {
                return configure(&client, out, *agent_port).await.map(|()| 0);
            }
            MetricsCommand::Show { node: Some(node), .. } => client.metrics(MetricsOf::Node(node)).await?,
            MetricsCommand::Show { replica: Some(written), .. } => {
                let (service, index) = service_or_replica(written)?;
                let replica =
                    ReplicaId::new(full_name(&client, &service).await?, index.unwrap_or(ReplicaIndex::new(0)));
                client.metrics(MetricsOf::Replica(&replica)).await?
            }
            MetricsCommand::Show { .. } => {
                // Only the leader has those of the whole cluster.
                let servers = client.call(ListServers, [], &()).await?.servers;
                let (leader, others): (Vec<_>, Vec<_>) = servers.into_iter().partition(|server| server.leader);
                if !others.is_empty() && !leader.is_empty() {
                    client.set_servers(leader.into_iter().map(|server| server.api).collect());
                }
                client.metrics(MetricsOf::Server).await?
            }
        };
        output::content(&String::from_utf8_lossy(&text)).map(|()| 0)
    })
}

async fn configure(client: &Client, directory: &Path, agent_port: Option<u16>) -> Result<(), CommandError> {
    let servers: Vec<String> =
        client.call(ListServers, [], &()).await?.servers.into_iter().map(|server| server.api).collect();
    let cannot = |error| CommandError::caused_by(format!("cannot write to {}", directory.display()), &error);
    let config = directory.join("prometheus.yml");
    let token = directory.join("token");
    let text = prometheus_config(&servers, agent_port);
    if fs::read_to_string(&config).is_ok_and(|before| before.lines().next() != text.lines().next()) {
        return Err(CommandError::new(format!("{} is not Icefield's", config.display()))
            .hint("name another directory, and copy the jobs from there"));
    }
    fs::create_dir_all(directory).and_then(|()| fs::write(&config, text)).map_err(cannot)?;
    let mut next = Vec::new();
    if servers.iter().any(|server| server.starts_with("https:")) {
        fs::write(directory.join("authority.pem"), client.trust().await?.bundle.to_pem()).map_err(cannot)?;
        next.extend(
            (!token.exists())
                .then(|| format!("(umask 077; icefield auth token create prometheus --role viewer > {})", token.display())),
        );
    } else if let Some(local) = connect::local_token(&servers)? {
        write_private(&token, local.reveal().as_bytes()).map_err(cannot)?;
        output::line(&format!("wrote the token of the dev cluster to {}", token.display()))?;
    }
    next.push(format!(
        "prometheus --config.file {} --storage.tsdb.path {}",
        config.display(),
        directory.join("data").display()
    ));
    output::line(&format!("wrote {}; next:\n  {}", config.display(), next.join("\n  ")))
}
