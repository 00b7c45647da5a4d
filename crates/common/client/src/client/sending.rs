//! Sends requests, with failover between servers and retries.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use icefield_api::{ErrorCode, PathValue, ServerStatus, TypedOperation};
use reqwest::header::RETRY_AFTER;
use reqwest::{Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::request::{Call, Request};
use super::retry::Retry;
use super::{Client, ClientError};
use crate::body::{MAX_ERROR_BYTES, read_body};
use crate::keyring::without_removed;

impl Client {
    /// Executes an operation. `path` has the values of the parameters in the operation's path.
    pub async fn call<O, const N: usize>(
        &self,
        operation: O,
        path: [PathValue<'_>; N],
        body: &O::Request,
    ) -> Result<O::Response, ClientError>
    where
        O: TypedOperation<Request: Serialize, Response: DeserializeOwned>,
    {
        self.send_json(self.prepare(operation, path, body)?).await
    }

    /// Creates a call. It allows a stale read if both this client and the operation do.
    pub(super) fn prepare<O, const N: usize>(
        &self,
        operation: O,
        path: [PathValue<'_>; N],
        body: &O::Request,
    ) -> Result<Call<O>, ClientError>
    where
        O: TypedOperation<Request: Serialize>,
    {
        let call = Call::new(operation, path, body)?;
        if let Some(callback) = self.before_write
            && O::OPERATION.is_write
        {
            callback();
        }
        let stale = self.stale && O::OPERATION.allows_stale_reads();
        Ok(if stale { call.query("stale", true) } else { call })
    }

    /// Sends a call with retries, and parses the response.
    pub(super) async fn send_json<O>(&self, call: Call<O>) -> Result<O::Response, ClientError>
    where
        O: TypedOperation<Response: DeserializeOwned>,
    {
        let (body, server) = self.send_with_retries(&call.request, Self::read_full_body).await?;
        serde_json::from_slice(&body)
            .map_err(|error| ClientError::InvalidResponse { server, reason: error.to_string() })
    }

    /// Sends a request with retries. Returns the response as parsed by `read`, and the server that sent it.
    pub(super) async fn send_with_retries<T, F>(
        &self,
        request: &Request,
        read: impl Fn(Response) -> F,
    ) -> Result<(T, String), ClientError>
    where
        F: Future<Output = Result<T, reqwest::Error>>,
    {
        let mut retry = Retry::new(Instant::now() + self.retry_for);
        loop {
            let attempt = match self.try_each_server(request, &read).await {
                Ok(response) => return Ok(response),
                Err(attempt) => attempt,
            };
            let RetryPolicy::After(asked) = attempt.policy else { return Err(attempt.error) };
            match retry.backoff(Instant::now(), asked, icefield_backoff::random_fraction()) {
                Some(backoff) => tokio::time::sleep(backoff).await,
                None => return Err(attempt.error),
            }
        }
    }

    /// Proxies a request to the first reachable server, and returns its response unchanged.
    ///
    /// # Errors
    /// No server responds.
    pub async fn forward(&self, method: reqwest::Method, path: &str, body: Bytes) -> Result<Response, ClientError> {
        self.discover().await.map_err(|attempt| attempt.error)?;
        let servers = self.servers();
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last =
            ClientError::InvalidResponse { server: String::new(), reason: "no server address is configured".into() };
        for at in (0..servers.len()).map(|turn| (first + turn) % servers.len()) {
            let request =
                self.http.client().request(method.clone(), format!("{}{path}", servers[at])).body(body.clone());
            let request = request.header(reqwest::header::CONTENT_TYPE, "application/json");
            match self.token.iter().fold(request, |request, token| request.bearer_auth(token)).send().await {
                Ok(response) => {
                    // A server without a leader is not asked first again.
                    self.preferred.store(
                        at + usize::from(response.status() == StatusCode::SERVICE_UNAVAILABLE),
                        Ordering::Relaxed,
                    );
                    return Ok(response);
                }
                Err(source) => {
                    // The request has no idempotency key, so it is not repeated if it may have arrived.
                    let may_retry = source.is_connect() || method.is_safe();
                    last = ClientError::Unreachable { servers: servers.to_vec(), source };
                    if !may_retry {
                        break;
                    }
                }
            }
        }
        Err(last)
    }

    /// Reads the body of a response.
    pub(super) async fn read_full_body(response: Response) -> Result<Bytes, reqwest::Error> {
        /// The maximum size in bytes of a response: several times the size of the largest fleet's status.
        const MAX_RESPONSE_BYTES: usize = 512 << 20;
        read_body(response, MAX_RESPONSE_BYTES).await
    }

    /// Sends the request to one server after the other until one accepts it. `read` reads the response.
    ///
    /// A server that is unavailable, for example because it knows no leader, is skipped like one that cannot be reached.
    pub(super) async fn try_each_server<T, F>(
        &self,
        request: &Request,
        read: impl Fn(Response) -> F,
    ) -> Result<(T, String), FailedAttempt>
    where
        F: Future<Output = Result<T, reqwest::Error>>,
    {
        self.discover().await?;
        let servers = self.servers();
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last = None;
        // A retry makes sense only if some server was reachable.
        let mut policy = RetryPolicy::Never;
        for turn in 0..servers.len() {
            let at = (first + turn) % servers.len();
            let server = &servers[at];
            let lost = |source| ClientError::Unreachable { servers: servers.to_vec(), source };
            match request.send(&self.http.client(), server, self.token.as_deref()).await {
                Ok(response) if response.status().is_success() => {
                    let outdated = self.is_outdated(&response);
                    self.report_token_expiry(&response);
                    let next = if self.is_pinned { at } else { leader(&response, &servers).unwrap_or(at) };
                    match read(response).await {
                        Ok(answer) => {
                            if outdated {
                                self.follow(server).await;
                            }
                            self.preferred.store(next, Ordering::Relaxed);
                            return Ok((answer, server.clone()));
                        }
                        Err(source) => {
                            policy = RetryPolicy::After(None);
                            last = Some(lost(source));
                        }
                    }
                }
                Ok(response) => {
                    let status = response.status();
                    let asked = retry_after(&response);
                    let error = rejection(response, server).await;
                    match status {
                        StatusCode::SERVICE_UNAVAILABLE => {
                            policy = RetryPolicy::After(None);
                            last = Some(error);
                        }
                        StatusCode::TOO_MANY_REQUESTS => {
                            return Err(FailedAttempt { error, policy: RetryPolicy::After(Some(asked)) });
                        }
                        _ => {
                            self.preferred.store(at, Ordering::Relaxed);
                            return Err(FailedAttempt { error, policy: RetryPolicy::Never });
                        }
                    }
                }
                Err(source) => {
                    // The connect timeout is short so that the next server is tried soon. A user's only server may just be slow.
                    let may_be_slow = source.is_timeout() && servers.len() == 1 && self.token.is_some();
                    if !source.is_connect() || may_be_slow {
                        policy = RetryPolicy::After(None);
                    }
                    // A rejection is kept as the error: it may explain that the other servers are gone. So is the failure of a server that
                    // is there.
                    let says_less = super::error::is_absent(&source) && last.as_ref().is_some_and(ClientError::is_busy);
                    if !says_less && !matches!(last, Some(ClientError::Rejected(_))) {
                        last = Some(lost(source));
                    }
                }
            }
        }
        let nobody =
            || ClientError::InvalidResponse { server: String::new(), reason: "no server address is configured".into() };
        Err(FailedAttempt {
            error: last.unwrap_or_else(nobody),
            policy: if request.may_retry() { policy } else { RetryPolicy::Never },
        })
    }

    /// Asks the known servers for the trust settings, once, if this client keeps a keyring up to date or avoids removed servers.
    async fn discover(&self) -> Result<(), FailedAttempt> {
        // A single server would not report its own removal.
        if let Some(authority) = self.authority
            && self.servers().len() > 1
        {
            let discover = async || self.set_servers(without_removed(authority, &self.servers()).await);
            self.discovered.get_or_init(discover).await;
        }
        let Some(keyring) = &self.trust_keyring else { return Ok(()) };
        let discover = async || {
            let urls = keyring.discover(&self.seed_urls).await?;
            if self.discovers_servers {
                *self.servers.write() = urls.into();
            }
            Ok(())
        };
        self.discovered.get_or_try_init(discover).await.map(drop).map_err(|source| FailedAttempt {
            error: ClientError::Unreachable { servers: keyring.content().urls(&self.seed_urls), source },
            policy: RetryPolicy::Never,
        })
    }
}

/// Returns the index of the leader that a response names, if it is one of `servers`.
fn leader(response: &Response, servers: &[String]) -> Option<usize> {
    let leader = response.headers().get(ServerStatus::LEADER_HEADER)?.to_str().ok()?;
    servers.iter().position(|server| server == leader)
}

/// A request attempt that failed on every server.
pub(super) struct FailedAttempt {
    pub(super) error: ClientError,
    policy: RetryPolicy,
}

/// The retry decision for a failed attempt.
enum RetryPolicy {
    /// Do not retry: the response is final, or no server was reachable.
    Never,
    /// Retry after a backoff, or after the server's `Retry-After` if given.
    After(Option<Duration>),
}

/// Returns an overloaded server's `Retry-After`; one second by default.
fn retry_after(response: &Response) -> Duration {
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(1))
}

async fn rejection(response: Response, server: &str) -> ClientError {
    let status = response.status();
    let body = read_body(response, MAX_ERROR_BYTES).await.unwrap_or_default();
    match serde_json::from_slice(&body) {
        Ok(body) => ClientError::Rejected(body),
        Err(_) => ClientError::InvalidResponse { server: server.to_owned(), reason: format!("status {status}") },
    }
}

pub(super) fn not_found_as_none<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(ClientError::Rejected(body)) if body.code == ErrorCode::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
