use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use icefield_api::Reach;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

/// Tries a TCP handshake with `address`, a host and a port, for at most `time_limit`.
///
/// The kernel responds even for a process that is stalled or has exited. So a timeout means that the machine is down or partitioned.
pub async fn reach(address: &str, time_limit: Duration) -> Reach {
    let Ok(Ok(Some(address))) =
        timeout(time_limit, async { lookup_host(address).await.map(|mut all| all.next()) }).await
    else {
        return Reach::Unknown;
    };
    // TCP retransmits a lost SYN only after a second.
    let second = async {
        sleep(time_limit / 2).await;
        handshake(address).await
    };
    let either = async {
        tokio::select! {
            reach = handshake(address) => reach,
            reach = second => reach,
        }
    };
    timeout(time_limit, either).await.unwrap_or(Reach::Unreachable)
}

async fn handshake(address: SocketAddr) -> Reach {
    match TcpStream::connect(address).await {
        Ok(stream) => {
            // A reset avoids TIME_WAIT on both sides. If this fails, the sockets merely linger for a minute.
            let _ = stream.set_zero_linger();
            Reach::Reachable
        }
        Err(error) => match error.kind() {
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Reach::Reachable,
            ErrorKind::HostUnreachable | ErrorKind::TimedOut => Reach::Unreachable,
            _ => Reach::Unknown,
        },
    }
}
