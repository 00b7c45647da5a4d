use std::fmt::Display;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::iter;
use icefield_api::{IdempotencyKey, Operation, PathValue, RequestKind, TraceParent, TypedOperation, percent_encode};
use parking_lot::Mutex;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Body, Response};
use serde::Serialize;
use tokio::io::DuplexStream;
use tokio_util::io::ReaderStream;

use super::{Client, ClientError};

/// The send buffer size for a streaming body, in bytes.
const STREAM_BUFFER: usize = 64 << 10;

/// A call of the operation `O`, which decides the type of the response.
#[derive(Debug)]
pub(super) struct Call<O> {
    pub(super) request: Request,
    operation: PhantomData<O>,
}

/// One logical request, across all its retries.
#[derive(Debug)]
pub(super) struct Request {
    operation: &'static Operation,
    /// The path and the query.
    path: String,
    body: Option<Bytes>,
    content_type: &'static str,
    /// The idempotency key, if the request changes something.
    key: Option<IdempotencyKey>,
    /// The parent trace span.
    parent: Option<TraceParent>,
    /// An extra header.
    header: Option<(&'static str, String)>,
    /// The timeout of each attempt.
    timeout: Option<Duration>,
    /// The write half of the latest attempt's streaming request body.
    stream: Option<Mutex<Option<DuplexStream>>>,
}

impl<O: TypedOperation<Request: Serialize>> Call<O> {
    /// Creates a call. `path` has the values of the parameters in the operation's path.
    pub(super) fn new<const N: usize>(_: O, path: [PathValue<'_>; N], body: &O::Request) -> Result<Self, ClientError> {
        const { assert!(O::OPERATION.parameters() == N, "wrong number of path parameters") };
        let operation = O::OPERATION;
        let unwritable = |error: serde_json::Error| ClientError::Serialize(error.to_string());
        let body = match operation.request {
            Some(_) => Some(serde_json::to_vec(body).map_err(unwritable)?.into()),
            None => None,
        };
        let request = Request {
            operation,
            path: operation.path_with(&path),
            body,
            content_type: "application/json",
            key: operation.is_write.then(IdempotencyKey::fresh),
            timeout: Some(Client::RESPONSE_TIMEOUT + operation.work),
            parent: None,
            header: None,
            stream: None,
        };
        Ok(Self { request, operation: PhantomData })
    }
}

impl<O> Call<O> {
    /// Adds a query parameter.
    pub(super) fn query(mut self, name: &str, value: impl Display) -> Self {
        let path = &mut self.request.path;
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str(&format!("{name}={}", percent_encode(&value)));
        self
    }

    /// Adds a query parameter, if there is a value for it.
    pub(super) fn query_if(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.query(name, value),
            None => self,
        }
    }

    /// Waits up to `wait` for an index greater than `after`. Without `after`, the response comes at once.
    pub(super) fn wait(self, after: Option<impl Display>, wait: Duration) -> Self {
        let call = self.timeout(Some(Client::RESPONSE_TIMEOUT + wait));
        match after {
            Some(after) => call.query("after", after).query("wait", wait.as_millis()),
            None => call,
        }
    }

    /// Sets the timeout of each attempt; `None` for no timeout.
    pub(super) fn timeout(mut self, timeout: Option<Duration>) -> Self {
        self.request.timeout = timeout;
        self
    }

    /// Scales the timeout with the replicas that the leader must place for `spec`: five minutes for a million. A stalled server must not
    /// block a small spec for that long.
    pub(super) fn with_placement_timeout(self, spec: &icefield_spec::Spec) -> Self {
        let work = Duration::from_micros(spec.replica_count().saturating_mul(300)).min(self.request.operation.work);
        self.timeout(Some(Client::RESPONSE_TIMEOUT + work))
    }

    /// Adds a header. Unlike a query parameter, it is ignored by servers that do not know it.
    pub(super) fn header(mut self, name: &'static str, value: String) -> Self {
        self.request.header = Some((name, value));
        self
    }

    /// Sets the parent trace span.
    pub(super) fn within(mut self, parent: Option<TraceParent>) -> Self {
        self.request.parent = parent;
        self
    }

    /// Sets the body to a file chunk.
    pub(super) fn with_part(mut self, part: Bytes) -> Self {
        self.request.body = Some(part);
        self.request.content_type = "application/octet-stream";
        self
    }

    /// Makes the body a stream that begins with the request as a line of JSON. [`Request::take_stream`] returns the rest.
    pub(super) fn with_stream(mut self) -> Self {
        self.request.stream = Some(Mutex::default());
        self
    }
}

impl Request {
    /// Returns true if the request is retried when no server has responded. Heartbeats are not: the next one supersedes the last, so each
    /// is sent at most once per server.
    pub(super) fn may_retry(&self) -> bool {
        self.operation.kind != RequestKind::Heartbeat
    }

    /// Sends the request to one server, with `token` if there is one.
    pub(super) async fn send(
        &self,
        http: &reqwest::Client,
        server: &str,
        token: Option<&str>,
    ) -> Result<Response, reqwest::Error> {
        let mut request = http.request(self.operation.method.clone(), format!("{server}{}", self.path));
        if let Some(timeout) = self.timeout {
            request = request.timeout(timeout);
        }
        if let Some(key) = &self.key {
            request = request.header(IdempotencyKey::HEADER, key.as_str());
        }
        if let Some(parent) = self.parent {
            request = request.header(TraceParent::HEADER, parent.to_string());
        }
        if let Some((name, value)) = &self.header {
            request = request.header(*name, value);
        }
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        if let Some(body) = &self.body {
            let body = match &self.stream {
                None => body.clone().into(),
                Some(stream) => {
                    let (near, far) = tokio::io::duplex(STREAM_BUFFER);
                    *stream.lock() = Some(near);
                    let line = [Ok(body.clone()), Ok(Bytes::from_static(b"\n"))];
                    Body::wrap_stream(iter(line).chain(ReaderStream::new(far)))
                }
            };
            request = request.header(CONTENT_TYPE, self.content_type).body(body);
        }
        request.send().await
    }

    /// Takes the write half of the latest attempt's streaming request body.
    pub(super) fn take_stream(&self) -> Option<DuplexStream> {
        self.stream.as_ref()?.lock().take()
    }
}
