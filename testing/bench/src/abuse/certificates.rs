//! The same test against a server with TLS: broken handshakes, and certificates and tokens that the server must not
//! accept.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_client::{Http, HttpOptions};
use icefield_pki::{Bundle, CertificateAuthority, Credential, ExpectedPeer, Identity, KeyPair, client_config};
use icefield_spec::{Millis, Name, Timestamp};
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::CONCURRENCY;
use super::legitimate::{RequestStats, repeat};
use crate::random::Random;
use crate::secured::SecureCluster;
use crate::{Common, Failure};

/// The results for a server with TLS.
#[derive(Debug, Serialize)]
pub(super) struct Certificates {
    requests: usize,
    /// The number of attacks by their kind and outcome.
    outcomes: BTreeMap<String, usize>,
    /// True if the server crashed.
    crashed: bool,
    memory_before_mib: f64,
    memory_after_mib: f64,
    /// The requests of a legitimate client meanwhile; goal: none fails.
    client: RequestStats,
}

impl Certificates {
    pub(super) fn growth_mib(&self) -> f64 {
        self.memory_after_mib - self.memory_before_mib
    }

    pub(super) fn met(&self) -> bool {
        let intruders_rejected =
            self.outcomes.keys().all(|outcome| !outcome.contains(": 2") && !outcome.contains(": 5"));
        !self.crashed && self.client.failed == 0 && intruders_rejected
    }
}

/// A client that must be rejected.
#[derive(Debug, Clone)]
enum Intruder {
    /// A certificate of a CA that is not the cluster's. It may have expired, too.
    Certificate(&'static str, Credential),
    /// A made-up token.
    Token,
    /// Bytes that are no TLS handshake. The connection then stays open for a while.
    Bytes(&'static str, Vec<u8>),
}

/// Attacks a server with TLS `requests` times.
pub(super) async fn measure(common: &Common, requests: usize, random: &mut Random) -> Result<Certificates, Failure> {
    let mut secured = SecureCluster::start(common, None)?;
    let bundle = secured.client().trust().await?.bundle;
    let credentials = credentials()?;
    let over = Arc::new(AtomicBool::new(false));
    let client = secured.client();
    let legitimate_client = repeat(&over, move |_| {
        let client = client.clone();
        async move { client.status(None, Duration::ZERO).await.map(drop) }
    });
    let mut outcomes = BTreeMap::new();
    let mut before = 0.0;
    for part in [requests / 10, requests - requests / 10] {
        let free = Arc::new(Semaphore::new(CONCURRENCY));
        let mut intruders = JoinSet::new();
        for _ in 0..part {
            let permit = Arc::clone(&free).acquire_owned().await?;
            let intruder = match random.below(6) {
                0 => Intruder::Bytes("junk", random.bytes(64)),
                1 => Intruder::Bytes("half a handshake", vec![22, 3, 1, 255, 255, 1, 0, 0]),
                2 => Intruder::Bytes("silence", Vec::new()),
                3 => Intruder::Token,
                _ => {
                    let (name, credential) = &credentials[random.below(credentials.len())];
                    Intruder::Certificate(name, credential.clone())
                }
            };
            let address = secured.address.clone();
            let bundle = bundle.clone();
            let linger = Duration::from_millis(random.below(1_000) as u64);
            intruders.spawn(async move {
                let outcome = attack(&address, &bundle, intruder, linger).await;
                drop(permit);
                outcome
            });
        }
        while let Some(outcome) = intruders.join_next().await {
            *outcomes.entry(outcome?).or_default() += 1;
        }
        if before == 0.0 {
            before = secured.settled().await?;
        }
    }
    over.store(true, Ordering::Relaxed);
    let client = RequestStats::of(legitimate_client.await?);
    let after = secured.settled().await?;
    let memory_before_mib = before;
    let memory_after_mib = after;
    Ok(Certificates {
        requests,
        outcomes,
        crashed: !secured.local.is_running("s1"),
        memory_before_mib,
        memory_after_mib,
        client,
    })
}

async fn attack(address: &str, bundle: &Bundle, intruder: Intruder, linger: Duration) -> String {
    let url = format!("https://{address}/v1/status");
    let asked = |http: Http, token: Option<&'static str>| async move {
        let mut request = http.client().get(url).timeout(Duration::from_secs(10));
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        request.send().await.map_or_else(|_| "ended".into(), |answer| answer.status().as_u16().to_string())
    };
    match intruder {
        Intruder::Certificate(name, credential) => {
            let config = client_config(bundle, Some(&credential), ExpectedPeer::Server);
            format!("{name}: {}", asked(Http::new(HttpOptions::default(), Some(config)), None).await)
        }
        Intruder::Token => {
            let config = client_config(bundle, None, ExpectedPeer::Server);
            let answer = asked(Http::new(HttpOptions::default(), Some(config)), Some("icefield-user.made.up")).await;
            format!("token: {answer}")
        }
        Intruder::Bytes(name, bytes) => {
            let Ok(mut stream) = TcpStream::connect(address).await else { return format!("{name}: not connected") };
            let written = stream.write_all(&bytes).await;
            tokio::time::sleep(linger).await;
            format!("{name}: {}", if written.is_ok() { "left" } else { "ended" })
        }
    }
}

/// Returns certificates that have the names of cluster members but were issued by other CAs.
fn credentials() -> Result<Vec<(&'static str, Credential)>, Failure> {
    const MINUTE: Millis = Millis::new(60_000);
    let now = Timestamp::EPOCH + SystemTime::now().duration_since(UNIX_EPOCH)?.into();
    let name = Name::new("s0")?;
    let issue = |identity, at: Timestamp| -> Result<Credential, Failure> {
        let authority = CertificateAuthority::create(&name, at)?;
        let key = KeyPair::generate()?;
        let chain = authority.issue(&key.request()?, &identity, MINUTE.duration(), at)?;
        Ok(Credential::new(chain, key)?)
    };
    Ok(vec![
        ("foreign server", issue(Identity::Server(name.clone()), now)?),
        ("foreign node", issue(Identity::Node(name.clone()), now)?),
        ("ended", issue(Identity::Server(name.clone()), now - MINUTE * 90)?),
    ])
}
