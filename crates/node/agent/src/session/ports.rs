use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use futures_util::StreamExt as _;
use icefield_runtime::launch::LaunchSpec;
use icefield_runtime::process::Process;
use icefield_spec::Name;
use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::OwnedWriteHalf;
use tokio_util::io::ReaderStream;

use super::replica::{RunningReplica, SessionError};
use crate::probe::Target;

/// The timeout for connecting to the replica.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A port of a replica to which connections are forwarded.
#[derive(Debug)]
pub(super) struct ForwardedPort {
    process: Process,
    spec: Box<LaunchSpec>,
    port: RequestedPort,
}

#[derive(Debug)]
enum RequestedPort {
    Declared(Name),
    /// Any port at the replica's own address.
    Routed(SocketAddr),
}

impl ForwardedPort {
    /// Finds a port by its name, or by the number on which the replica listens. Unless the agent reaches the replica at its own address,
    /// the port must be declared: any other port of the node may be that of another program.
    pub(super) fn find(replica: RunningReplica, requested: &str) -> Result<Self, SessionError> {
        let RunningReplica { spec, process, .. } = replica;
        let declared: Vec<(Name, u16)> =
            spec.tcp_ports().filter_map(|(name, _)| Some((name.clone(), spec.listen_port(name)?))).collect();
        let found =
            declared.iter().find(|(name, number)| name.as_str() == requested || number.to_string() == requested);
        let port = if let Some((name, _)) = found {
            RequestedPort::Declared(name.clone())
        } else if let Some(address) = spec.routed_address()
            && let Ok(number @ 1..) = requested.parse::<u16>()
        {
            RequestedPort::Routed((address, number).into())
        } else {
            let known: Vec<String> = declared.iter().map(|(name, number)| format!("{name} ({number})")).collect();
            return Err(SessionError::NoPort {
                replica: spec.replica,
                port: requested.to_owned(),
                known: known.join(", "),
            });
        };
        Ok(Self { process, spec: Box::new(spec), port })
    }
}

/// Returns the route that the client calls for each forwarded connection.
pub(super) fn router(port: ForwardedPort) -> Router {
    Router::new().route("/connect", post(connect)).with_state(Arc::new(port))
}

/// Connects to the replica. The bodies of the request and of the response are the two directions of the connection.
async fn connect(State(port): State<Arc<ForwardedPort>>, body: Body) -> Response {
    // Another program may have got the port since.
    if !port.process.is_alive() {
        return (StatusCode::GONE, "the replica has exited").into_response();
    }
    let connected = async {
        let target = match &port.port {
            RequestedPort::Declared(name) => Target::new(&port.spec, name).await?,
            RequestedPort::Routed(address) => Target::from(*address),
        };
        target.connect().await
    };
    match tokio::time::timeout(CONNECT_TIMEOUT, connected).await {
        Ok(Ok(connection)) => {
            let (reader, writer) = connection.into_split();
            tokio::spawn(send(body, writer));
            Body::from_stream(ReaderStream::new(reader)).into_response()
        }
        Ok(Err(error)) => (StatusCode::BAD_GATEWAY, error.to_string()).into_response(),
        Err(_) => (StatusCode::GATEWAY_TIMEOUT, "timed out connecting to the replica").into_response(),
    }
}

async fn send(body: Body, mut writer: OwnedWriteHalf) {
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let Ok(chunk) = chunk else {
            // The client is gone. A clean shutdown would make the replica think that the stream is complete.
            return writer.forget();
        };
        if writer.write_all(&chunk).await.is_err() {
            return;
        }
    }
}
