use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::attack::{Attack, Delivery};

/// The outcome of an attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The server responded with this status.
    Responded(u16),
    /// The server closed the connection without a response.
    Closed,
    /// No response came in time, or the attacker did not wait for one.
    NoResponse,
    /// No connection could be opened.
    NotConnected,
}

/// The longest wait for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Attacks one server.
pub(super) async fn attack(address: &str, attack: &Attack, linger: Duration) -> Outcome {
    let Ok(Ok(mut stream)) = tokio::time::timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await else {
        return Outcome::NotConnected;
    };
    match attack.delivery {
        Delivery::AtOnce => {
            // The server may close the connection before it has read everything, and still have sent a response.
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, stream.write_all(&attack.bytes)).await;
            status(&mut stream).await
        }
        Delivery::Slowly => {
            for bytes in attack.bytes.chunks(8) {
                tokio::time::sleep(Duration::from_millis(20)).await;
                if stream.write_all(bytes).await.is_err() {
                    break;
                }
            }
            status(&mut stream).await
        }
        Delivery::Silently => {
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, stream.write_all(&attack.bytes)).await;
            tokio::time::sleep(linger).await;
            Outcome::NoResponse
        }
    }
}

/// Reads the status of the first response.
async fn status(stream: &mut TcpStream) -> Outcome {
    let mut start = [0; 12];
    match tokio::time::timeout(RESPONSE_TIMEOUT, stream.read_exact(&mut start)).await {
        Ok(Ok(_)) => {
            let text = String::from_utf8_lossy(&start);
            text.split(' ').nth(1).and_then(|status| status.parse().ok()).map_or(Outcome::Closed, Outcome::Responded)
        }
        Ok(Err(_)) => Outcome::Closed,
        Err(_) => Outcome::NoResponse,
    }
}
