use std::time::Duration;

use clap::Args;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use crate::Failure;

/// The options of a web server with graceful shutdown.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ServerArguments {
    port: u16,
}

/// Serves requests until SIGTERM. Then stops accepting connections, and exits once all requests in flight are complete.
pub(crate) async fn serve(arguments: ServerArguments) -> Result<(), Failure> {
    let host = std::env::var("ICEFIELD_ADDRESS").unwrap_or_else(|_| "0.0.0.0".into());
    let listener = TcpListener::bind((host, arguments.port)).await?;
    let mut end = signal(SignalKind::terminate())?;
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                // An error concerns only the client.
                if let Ok((stream, _)) = accepted {
                    requests.spawn(answer(stream));
                }
            }
            Some(_) = requests.join_next() => {}
            _ = end.recv() => break,
        }
    }
    drop(listener);
    while requests.join_next().await.is_some() {}
    Ok(())
}

async fn answer(mut stream: TcpStream) -> std::io::Result<()> {
    /// The time that a request takes.
    const WORK: Duration = Duration::from_millis(50);
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        if stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    tokio::time::sleep(WORK).await;
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nConnection: close\r\n\r\nok\n").await?;
    stream.shutdown().await
}
