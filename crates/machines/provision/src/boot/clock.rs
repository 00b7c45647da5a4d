//! Corrects a clock that is too skewed for TLS, as on a machine that was powered off for years.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use icefield_api::TypedOperation as _;
use icefield_api::operations::GetTrust;
use icefield_client::{Http, HttpOptions};
use icefield_pki::{CertificateAuthority, Fingerprint, clockless_config};
use icefield_spec::Timestamp;
use rustix::time::{ClockId, Timespec, clock_settime};
use serde::{Deserialize, Serialize};

use crate::system::{Context as _, now};

/// The request timeout per server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum skew that is left for NTP to correct.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1_800);

/// A clock skew check against the cluster's servers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClockCheck {
    /// The URLs of the servers.
    pub servers: Vec<String>,
    /// The fingerprint of the CA that authenticates the servers.
    pub authority: Fingerprint,
    /// A lower bound on the current time. A server whose certificate had expired by then is not trusted.
    pub earliest: Timestamp,
}

impl ClockCheck {
    /// Sets the clock to a server's time, if they differ by more than half an hour.
    ///
    /// # Errors
    /// No server is reachable, or the clock cannot be set.
    pub async fn correct(&self) -> io::Result<()> {
        let time = self.server_time().await.ok_or_else(|| io::Error::other("cannot get the time from any server"))?;
        let error = Duration::from_millis(time.millis().abs_diff(now().millis()));
        if error > MAX_CLOCK_SKEW {
            let tv_sec = i64::try_from(time.millis() / 1_000).map_err(io::Error::other)?;
            clock_settime(ClockId::Realtime, Timespec { tv_sec, tv_nsec: 0 }).context("set the clock")?;
            tracing::warn!("the clock was wrong by {} hours; set it to the servers' time", error.as_secs() / 3_600);
        }
        Ok(())
    }

    /// Returns the time of the first server that responds, to the second.
    pub async fn server_time(&self) -> Option<Timestamp> {
        let http = Http::new(HttpOptions::default(), Some(clockless_config(self.authority, self.earliest))).client();
        for server in &self.servers {
            let response =
                http.get(format!("{server}{}?stale=true", GetTrust::OPERATION.path)).timeout(TIMEOUT).send().await;
            let date = response
                .ok()
                .and_then(|response| httpdate::parse_http_date(response.headers().get("date")?.to_str().ok()?).ok());
            let time =
                date.and_then(|date| date.duration_since(UNIX_EPOCH).ok()).map(|since| Timestamp::EPOCH + since.into());
            // The clock of the computer that made the seed may be a little ahead.
            if let Some(time) = time.filter(|time| *time + CertificateAuthority::BACKDATE.into() >= self.earliest) {
                return Some(time);
            }
        }
        None
    }
}
