//! Session affinity without shared state: every proxy computes the same replica for a session.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// A session, written as `KEY` or `KEY.PIN`.
///
/// The key selects a replica by rendezvous hashing. The pin names the replica that has served the session, so that it stays there when
/// replicas are added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Affinity {
    key: String,
    pin: Option<u32>,
}

impl Affinity {
    pub(crate) fn new(key: u128) -> Self {
        Self { key: format!("{key:x}"), pin: None }
    }

    pub(crate) fn random() -> Self {
        Self::new(rand::random::<u64>().into())
    }

    pub(crate) fn of_address(address: IpAddr) -> Self {
        Self::new(address_bits(address))
    }

    /// Parses the text form; `None` unless the key has 1 to 64 letters, digits, `-` or `_`.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        let (key, pin) = text.split_once('.').unwrap_or((text, ""));
        let is_plain = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_plain || !(1..=64).contains(&key.len()) {
            return None;
        }
        Some(Self { key: key.into(), pin: u32::from_str_radix(pin, 16).ok() })
    }

    pub(crate) fn pinned_to(&self, replica: SocketAddr) -> Self {
        Self { key: self.key.clone(), pin: Some(self.hash(replica)) }
    }

    pub(crate) fn is_pinned_to(&self, replica: SocketAddr) -> bool {
        self.pin.is_some_and(|pin| pin == self.hash(replica))
    }

    /// Scores a replica. Each has the highest score for a share of all keys that is proportional to its `weight` (Schindelhauer and
    /// Schomaker, 2005).
    pub(crate) fn score(&self, replica: SocketAddr, weight: f32) -> f64 {
        let uniform = (f64::from(self.hash(replica)) + 0.5) / (f64::from(u32::MAX) + 1.0);
        f64::from(weight) / -uniform.ln()
    }

    /// Hashes the key with a replica. Cookies outlive upgrades, so the function must never change.
    fn hash(&self, replica: SocketAddr) -> u32 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&address_bits(replica.ip()).to_be_bytes()).update(&replica.port().to_be_bytes());
        let mut hash = [0; 4];
        hasher.update(self.key.as_bytes()).finalize_xof().fill(&mut hash);
        u32::from_be_bytes(hash)
    }
}

fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl fmt::Display for Affinity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pin {
            Some(pin) => write!(formatter, "{}.{pin:x}", self.key),
            None => formatter.write_str(&self.key),
        }
    }
}
