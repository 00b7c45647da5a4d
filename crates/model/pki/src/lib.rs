//! The cluster's PKI: certificates, mTLS configurations and tokens.
//!
//! A cluster has a [`CertificateAuthority`]. It issues each server and each node a certificate that names its [`Identity`]. All
//! of them trust the [`Bundle`] of the cluster's CAs: one, or two while one replaces the other.
//!
//! | who | has | uses |
//! |---|---|---|
//! | server | a [`Credential`] and the [`Bundle`] | [`server_config`] to listen, [`client_config`] to reach the others |
//! | node | the same | the same |
//! | a machine that joins | a [`JoinToken`] | [`joining_config`], then a [`KeyPair`] and its [`SigningRequest`] |
//! | a user | a [`UserToken`] | [`joining_config`], or [`client_config`] with the bundle it was given |
//!
//! A peer is recognised by its identity and never by its address: a verified chain must name the [`ExpectedPeer`],
//! whatever address was dialled. TLS still makes all its checks: chain, time, key usage and name are checked by the
//! same code as for a web site.
//!
//! Only TLS 1.3 is used, with all cryptography by `ring`. The provider is passed explicitly, so that no configuration
//! depends on the process's default. Sessions are never resumed, so that the peer's identity is checked at every
//! connection. When a handshake fails, [`explain`] returns the reason in plain words.
//!
//! A CA's signature is not enough to belong to a cluster: a [`PeerPolicy`] rejects machines that were removed ([`Revocations`]) and
//! certificates for another key than a machine's own ([`KeyPin`]).
//!
//! Configurations do not change. After a renewal or a rotation, create new ones and use them for the next connection.
//!
//! This crate knows nothing of HTTP, Raft or files.
//!
//! ```
//! use std::time::Duration;
//!
//! use icefield_pki::{
//!     CertificateAuthority, Bundle, Credential, ExpectedPeer, Identity, JoinToken, KeyPair, client_config, joining_config, server_config,
//! };
//! use icefield_spec::{Name, Timestamp};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let now = Timestamp::from_millis(1_800_000_000_000);
//! let day = Duration::from_secs(24 * 3600);
//!
//! // The first server creates the CA and a certificate for itself, and listens.
//! let authority = CertificateAuthority::create(&Name::new("shop")?, now)?;
//! let bundle = Bundle::from(&authority);
//! let key = KeyPair::generate()?;
//! let chain = authority.issue(&key.request()?, &Identity::Server(Name::new("s1")?), 90 * day, now)?;
//! let server = Credential::new(chain, key)?;
//! let listening = server_config(&bundle, &server);
//!
//! // An operator creates a token. The state stores its id and its hash.
//! let token = JoinToken::generate(authority.fingerprint())?;
//! let id = token.id();
//! let hash = token.hash();
//!
//! // With the token, a machine reaches the right cluster, and sends the token and a request.
//! let token: JoinToken = token.reveal().parse()?;
//! let joining = joining_config(token.authority());
//! let key = KeyPair::generate()?;
//! let request = key.request()?;
//!
//! // A server finds the token by its id, checks it, and issues a certificate.
//! assert!(token.id() == id && token.verify(&hash));
//! let chain = authority.issue(&request, &Identity::Node(Name::new("n1")?), 30 * day, now)?;
//!
//! // From now on the machine is a node.
//! let node = Credential::new(chain, key)?;
//! let dialling = client_config(&bundle, Some(&node), ExpectedPeer::Server);
//! # Ok(())
//! # }
//! ```

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod authority;
mod bundle;
mod ca_certificate;
mod chain;
mod credential;
mod error;
mod fingerprint;
mod identity;
mod key_pair;
mod key_pin;
mod peer_policy;
mod pem;
mod public;
mod random;
mod request;
mod revocations;
mod schema;
mod service;
mod site;
mod tls;
mod token;

pub use authority::CertificateAuthority;
pub use bundle::Bundle;
pub use ca_certificate::CaCertificate;
pub use chain::Chain;
pub use credential::Credential;
pub use error::PkiError;
pub use fingerprint::{Fingerprint, InvalidFingerprint};
pub use identity::{Identity, InvalidIdentity};
pub use key_pair::KeyPair;
pub use key_pin::{InvalidKeyPin, KeyPin};
pub use peer_policy::{PeerPolicy, PeerRejected, SharedPolicy};
pub use public::{InvalidCertificate, certificate_config, public_config};
pub use random::{random_bytes, random_hex};
pub use request::SigningRequest;
pub use revocations::Revocations;
pub use rustls;
pub use service::{ServiceCredential, parse_port_name, port_name, service_of};
pub use site::{SiteCertificate, SiteCertificateError, certificate_expiry, covering_names};
pub use tls::{
    ExpectedPeer, client_config, client_config_with, clockless_config, explain, joining_config, no_roots_config,
    provider, server_config, unverified_config,
};
pub use token::{InvalidToken, Join, JoinToken, LocalToken, Token, TokenHash, TokenId, TokenKind, User, UserToken};
