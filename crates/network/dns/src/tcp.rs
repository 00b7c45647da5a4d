use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::answer::Transport;
use crate::client::Client;
use crate::resolver::Resolver;

/// The maximum number of open connections. Further ones have to wait.
const MAX_CONNECTIONS: usize = 64;

/// The maximum number of open connections from other machines. Further ones are closed immediately.
const MAX_REMOTE_CONNECTIONS: usize = 32;

/// The timeout for reading the next query, and for writing an answer.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay after a failed `accept`.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Answers queries over TCP.
pub(crate) async fn serve(listener: TcpListener, resolver: Arc<Resolver>) {
    let all = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let remote = Arc::new(Semaphore::new(MAX_REMOTE_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&all).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, from)) => {
                let resolver = Arc::clone(&resolver);
                let client = resolver.client(from.ip());
                let remote_permit = match client {
                    Client::Local => None,
                    Client::Remote => match Arc::clone(&remote).try_acquire_owned() {
                        Ok(permit) => Some(permit),
                        Err(_) => continue,
                    },
                };
                tokio::spawn(async move {
                    let _permits = (permit, remote_permit);
                    if let Err(error) = connection(stream, &resolver, client).await {
                        tracing::trace!(%error, "connection closed");
                    }
                });
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn connection(mut stream: TcpStream, resolver: &Resolver, client: Client) -> io::Result<()> {
    let mut out = Vec::new();
    loop {
        let query = timeout(IO_TIMEOUT, read_query(&mut stream)).await??;
        if !resolver.answer(&query, Transport::Tcp, client, &mut out).await {
            return Ok(());
        }
        let length = u16::try_from(out.len()).map_err(io::Error::other)?;
        let message = [&length.to_be_bytes()[..], &out].concat();
        timeout(IO_TIMEOUT, stream.write_all(&message)).await??;
    }
}

pub(crate) async fn read_query(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut query = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut query).await?;
    Ok(query)
}
