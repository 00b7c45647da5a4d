use std::path::PathBuf;

use clap::Args;
use icefield_command::CommandError;
use icefield_proxy::{ListeningPort, ProxyFiles};
use icefield_spec::Bytes;

use crate::{daemon, open_files};

/// Runs the proxy of a gateway or of the mesh for an agent
#[derive(Debug, Args)]
pub(crate) struct ProxyArgs {
    /// The file with the routes
    config: PathBuf,
    /// The directory with the endpoints of the services
    endpoints: PathBuf,
    /// The node's address. Without it, this is the worker of another proxy
    address: Option<String>,
    /// The ports, like https=443/tcp
    ports: Vec<ListeningPort>,
    /// The gateway's memory limit, enforced by evicting clients
    #[arg(long, value_name = "BYTES")]
    memory: Option<u64>,
}

pub(crate) fn run(arguments: ProxyArgs) -> Result<u8, CommandError> {
    daemon::log_to_stderr();
    open_files::raise_file_limit();
    let files = ProxyFiles { config: arguments.config, endpoints: arguments.endpoints };
    match arguments.address {
        Some(address) => {
            let mut worker = vec!["proxy".into(), files.config.clone().into(), files.endpoints.clone().into()];
            worker.extend(arguments.memory.map(|bytes| format!("--memory={bytes}").into()));
            tracing::info!(version = env!("CARGO_PKG_VERSION"), address, "starting the proxy");
            icefield_proxy::supervise(&files, &address, &arguments.ports, worker)?;
            tracing::info!("the proxy has shut down");
        }
        None => icefield_proxy::work(&files, arguments.memory.map(Bytes::new), std::io::stdout())?,
    }
    Ok(0)
}
