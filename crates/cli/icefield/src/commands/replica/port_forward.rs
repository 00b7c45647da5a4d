use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use icefield_api::SessionRequest;
use icefield_client::{Client, Session, SessionError};
use icefield_command::CommandError;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use super::streams::session_error;
use super::target::choose;
use crate::args::ClusterArgs;
use crate::{connect, output};

/// Forwards a local port to a replica
///
/// Listens on 127.0.0.1 until Ctrl-C, and tunnels each TCP connection through the cluster. If the replica is replaced, new connections go
/// to another one. Only ports that the service declares can be reached.
///
///   icefield port-forward db sql           on a free port, which it shows
///   icefield port-forward web/3 8080:http  on port 8080
#[derive(Debug, Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct PortForwardArgs {
    /// A replica, or a service of which any healthy replica will do
    #[arg(value_name = "SERVICE[/N]")]
    replica: String,
    /// The service's port, by name or number, optionally prefixed with the local port
    #[arg(value_name = "[LOCAL:]PORT")]
    port: String,
}

/// The number of connection attempts. With the retry delay, they cover the time to replace a replica.
const CONNECT_ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The timeout of each attempt. The agent gives up a little earlier.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(7);

pub(crate) fn run(cluster: &ClusterArgs, arguments: &PortForwardArgs) -> Result<u8, CommandError> {
    let (local, port) = match arguments.port.split_once(':') {
        Some((local, port)) => {
            let invalid = |_| CommandError::new(format!("{local} is not a port number"));
            (local.parse::<u16>().map_err(invalid)?, port)
        }
        None => (0, arguments.port.as_str()),
    };
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await.map_err(|error| {
            CommandError::caused_by(format!("cannot listen on 127.0.0.1:{local}"), &error)
                .hint("choose another local port, or omit it")
        })?;
        let forwarder =
            Forwarder { client, replica: arguments.replica.clone(), port: port.to_owned(), session: Mutex::default() };
        forwarder.session().await?;
        output::line(&format!("{} forwards to port {port} of {}", listener.local_addr()?, arguments.replica))?;
        let forwarder = Arc::new(forwarder);
        loop {
            match listener.accept().await {
                Ok((connection, _)) => {
                    tokio::spawn(Arc::clone(&forwarder).forward(connection));
                }
                Err(error) => {
                    output::print_to_stderr(&format!("cannot accept a connection: {error}\n"));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    })
}

/// Forwards connections to a replica.
struct Forwarder {
    client: Client,
    /// The replica or service, as the user wrote it.
    replica: String,
    port: String,
    /// The session that new connections use.
    session: Mutex<Option<Arc<Session>>>,
}

impl Forwarder {
    /// Returns the session for a new connection, and opens one if there is none.
    async fn session(&self) -> Result<Arc<Session>, CommandError> {
        let mut current = self.session.lock().await;
        if let Some(session) = &*current {
            return Ok(Arc::clone(session));
        }
        let replica = choose(&self.client, &self.replica).await?;
        let request = SessionRequest::Forward { port: self.port.clone() };
        let session = Arc::new(self.client.session(&replica.service, replica.index, &request).await?);
        *current = Some(Arc::clone(&session));
        Ok(session)
    }

    async fn forward(self: Arc<Self>, mut connection: TcpStream) {
        let mut last = CommandError::silent();
        for attempt in 0..CONNECT_ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            let session = match self.session().await {
                Ok(session) => session,
                Err(error) => {
                    last = error;
                    continue;
                }
            };
            // A node that has lost power never closes the connection.
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, session.connect()).await;
            match connected
                .unwrap_or_else(|_| Err(SessionError::Rejected("timed out connecting to the replica".into())))
            {
                Ok(mut other) => {
                    // Either side may break the connection off at any time.
                    let _: io::Result<_> = tokio::io::copy_bidirectional(&mut connection, &mut other).await;
                    return;
                }
                Err(error) => {
                    last = session_error(error);
                    let mut current = self.session.lock().await;
                    // Another connection may have opened a new one already.
                    current.take_if(|current| Arc::ptr_eq(current, &session));
                }
            }
        }
        output::report(&last);
    }
}
