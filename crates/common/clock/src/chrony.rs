//! A client for two requests of chrony's command protocol, version 6: `tracking` and `sources`. Any local user may send them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;

/// The address of chrony's command port. Only root can bind it.
pub const CHRONY_ADDRESS: &str = "127.0.0.1:323";

/// The timeout for one request. It is sent up to [`MAX_ATTEMPTS`] times.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);
const MAX_ATTEMPTS: u32 = 3;
/// The maximum number of sources to query.
const MAX_SOURCES: u32 = 32;
/// The lengths of a reply's header, and of the longest reply that is needed.
const HEADER_LENGTH: usize = 28;
const MAX_REPLY_LENGTH: usize = HEADER_LENGTH + 76;

/// A request code and the matching reply code.
type Operation = (u16, u16);
const COUNT_SOURCES: Operation = (14, 2);
const SOURCE: Operation = (15, 3);
const TRACKING: Operation = (33, 5);

/// The reference IDs of chrony's local and manual modes, in which it claims an error of zero without a real source.
const LOCAL_REFERENCES: [[u8; 4]; 2] = [[127, 127, 1, 1], *b"MANU"];

/// The state of chrony.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Reading {
    /// Chrony's estimate of the clock error; `None` until it has synchronised.
    pub(crate) tracking: Option<Tracking>,
    /// True if the selected source was recently reachable.
    pub(crate) has_source: bool,
    /// True if no source is selected, because the sources disagree.
    pub(crate) has_conflict: bool,
}

/// Chrony's estimate of the clock. Times are in seconds.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Tracking {
    /// The source's address, or the name of a reference clock.
    pub(crate) source: String,
    /// The clock offset; positive if the clock is ahead.
    pub(crate) offset: f64,
    /// The root distance: the root dispersion plus half the root delay (RFC 5905, section 4).
    pub(crate) distance: f64,
    /// An opaque value that changes each time chrony updates the clock.
    pub(crate) update: [u8; 12],
    /// The time between the last two updates.
    pub(crate) interval: f64,
    /// True if a leap second is announced.
    pub(crate) leap: bool,
}

/// Queries the chrony daemon at `address`.
pub(crate) async fn read(address: SocketAddr) -> io::Result<Reading> {
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    let mut session = Session { socket, sequence: 0 };
    let count = u32::from_be_bytes(field(&session.query(COUNT_SOURCES, 0).await?, 0));
    let mut is_selected = false;
    let mut is_reachable = false;
    let mut has_falseticker = false;
    for index in 0..count.min(MAX_SOURCES) {
        let source = session.query(SOURCE, index).await?;
        match u16::from_be_bytes(field(&source, 24)) {
            0 => {
                is_selected = true;
                // The reachability register has one bit per recent poll. Chrony keeps an unreachable source until it has a better one.
                is_reachable = u16::from_be_bytes(field(&source, 30)) & 0b1111 != 0;
            }
            2 => has_falseticker = true,
            _ => {}
        }
    }
    // This comes last, because the bound is for the moment of the response.
    let tracking = tracking(&session.query(TRACKING, 0).await?);
    Ok(Reading { tracking, has_source: is_reachable, has_conflict: has_falseticker && !is_selected })
}

struct Session {
    socket: UdpSocket,
    sequence: u32,
}

impl Session {
    /// Sends a request, and returns the reply. Bytes beyond its end are zero.
    async fn query(&mut self, (command, kind): Operation, argument: u32) -> io::Result<[u8; MAX_REPLY_LENGTH]> {
        self.sequence += 1;
        // Chrony ignores a request that is shorter than its reply.
        let mut request = [0; MAX_REPLY_LENGTH];
        request[..2].copy_from_slice(&[6, 1]);
        request[4..6].copy_from_slice(&command.to_be_bytes());
        request[8..12].copy_from_slice(&self.sequence.to_be_bytes());
        request[20..24].copy_from_slice(&argument.to_be_bytes());
        for _ in 0..MAX_ATTEMPTS {
            self.socket.send(&request).await?;
            let mut reply = [0; MAX_REPLY_LENGTH];
            let Ok(length) = timeout(REQUEST_TIMEOUT, self.socket.recv(&mut reply)).await else { continue };
            let length = length?;
            if length < HEADER_LENGTH || reply[..2] != [6, 2] || reply[16..20] != request[8..12] {
                continue;
            }
            let is_success = reply[6..8] == kind.to_be_bytes() && reply[8..10] == [0, 0];
            let is_complete = length == MAX_REPLY_LENGTH || (command, kind) != TRACKING;
            return if is_success && is_complete { Ok(reply) } else { Err(io::ErrorKind::InvalidData.into()) };
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Returns the bytes at an offset in the body of a reply.
fn field<const N: usize>(reply: &[u8; MAX_REPLY_LENGTH], at: usize) -> [u8; N] {
    std::array::from_fn(|byte| reply[HEADER_LENGTH + at + byte])
}

/// Decodes a number with a signed exponent of 7 bits and a signed coefficient of 25. The result is always finite.
fn float(bytes: [u8; 4]) -> f64 {
    let bits = i32::from_be_bytes(bytes);
    f64::from((bits << 7) >> 7) * 2_f64.powi((bits >> 25) - 25)
}

fn tracking(reply: &[u8; MAX_REPLY_LENGTH]) -> Option<Tracking> {
    let reference = field::<4>(reply, 0);
    let leap = u16::from_be_bytes(field(reply, 26));
    if leap > 2 || LOCAL_REFERENCES.contains(&reference) {
        return None;
    }
    let source = match u16::from_be_bytes(field(reply, 20)) {
        1 => Ipv4Addr::from(field::<4>(reply, 4)).to_string(),
        2 => Ipv6Addr::from(field::<16>(reply, 4)).to_string(),
        _ => reference.into_iter().filter(u8::is_ascii_graphic).map(char::from).collect(),
    };
    let number = |at| float(field(reply, at));
    Some(Tracking {
        source,
        // Chrony reports the remaining correction, which has the opposite sign.
        offset: -number(40),
        distance: number(64).abs() / 2.0 + number(68).abs(),
        update: field(reply, 28),
        interval: number(72),
        leap: leap != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_signs_in_both_parts() {
        assert_eq!(
            [0x0480_0000, 0x0580_0000, 0xfe80_0000, 0].map(u32::to_be_bytes).map(float),
            [1.0, -1.0, 0.125, 0.0]
        );
    }

    #[test]
    fn a_chrony_that_trusts_itself_gives_no_bound() {
        let mut reply = [0; MAX_REPLY_LENGTH];
        reply[HEADER_LENGTH..HEADER_LENGTH + 4].copy_from_slice(b"PPS\0");
        assert_eq!(tracking(&reply).unwrap().source, "PPS");
        reply[HEADER_LENGTH..HEADER_LENGTH + 4].copy_from_slice(&[127, 127, 1, 1]);
        assert_eq!(tracking(&reply), None);
    }
}
