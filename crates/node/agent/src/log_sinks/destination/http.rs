use std::collections::BTreeMap;
use std::time::Duration;

use icefield_api::SecretValue;
use icefield_client::{Http, HttpOptions, read_body};
use icefield_spec::{HttpEndpoint, Name, SecretName};
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};

use super::{Failure, Network, NodeContext, Rejections, SendError, loki, otlp, root_cause};
use crate::log_sinks::line::LogLine;
use crate::probe::verified;

/// An HTTP log sink.
#[derive(Debug)]
pub(in crate::log_sinks) struct HttpSink {
    http: Http,
    network: Network,
    url: String,
    headers: HeaderMap,
    format: Format,
    node: Name,
    /// The timeout for a whole request.
    request_timeout: Duration,
}

/// The format of the requests.
#[derive(Debug)]
pub(super) enum Format {
    Loki { labels: BTreeMap<String, String> },
    Otlp,
}

impl Format {
    /// Returns the URL path of the ingestion endpoint.
    const fn path(&self) -> &'static str {
        match self {
            Self::Loki { .. } => "/loki/api/v1/push",
            Self::Otlp => "/v1/logs",
        }
    }
}

impl HttpSink {
    /// The connect timeout, and the default request timeout.
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
    const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
    /// The maximum response size to read, in bytes.
    const MAX_RESPONSE_BYTES: usize = 4 << 10;

    pub(super) fn new(
        endpoint: &HttpEndpoint,
        secrets: &BTreeMap<SecretName, SecretValue>,
        format: Format,
        context: &NodeContext,
        network: Network,
    ) -> Result<Self, Failure> {
        let texts = endpoint.headers.iter().map(|(name, value)| (name, HeaderValue::from_str(value).ok()));
        let secrets = endpoint.secret_headers.iter().map(|(name, secret)| {
            let value = secrets.get(secret).and_then(|value| HeaderValue::from_bytes(value.reveal()).ok());
            let hidden = value.map(|mut value| {
                value.set_sensitive(true);
                value
            });
            (name, hidden)
        });
        let mut headers = HeaderMap::new();
        for (name, value) in texts.chain(secrets) {
            let value = value
                .ok_or_else(|| Failure::new(format!("invalid value for the header {name}: must be plain text")))?;
            let name = HeaderName::try_from(name).map_err(|error| Failure::new(error.to_string()))?;
            headers.insert(name, value);
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let tls = match endpoint.url.starts_with("https:") {
            true => {
                let trusted = verified(&context.authorities).map_err(|error| Failure::new(error.to_string()))?;
                Some((*trusted).clone())
            }
            false => None,
        };
        // Redirects are not followed, because the headers may hold secrets.
        let options = HttpOptions { connect: Self::CONNECT_TIMEOUT, ..HttpOptions::default() };
        let mut url = endpoint.url.trim_end_matches('/').to_owned();
        if !url.ends_with(format.path()) {
            url.push_str(format.path());
        }
        let http = Http::new(options, tls);
        let node = context.node.clone();
        Ok(Self { http, network, url, headers, format, node, request_timeout: Self::REQUEST_TIMEOUT })
    }

    /// Redacts the values of secret headers in a response. Some servers echo a token that they reject.
    fn redact_secrets(&self, text: &str) -> String {
        let secrets =
            self.headers.values().filter(|value| value.is_sensitive()).filter_map(|value| value.to_str().ok());
        // The word before a token, such as "Bearer", is no secret, but it does no harm to remove it.
        secrets.flat_map(str::split_whitespace).fold(text.to_owned(), |text, word| text.replace(word, "…"))
    }

    pub(super) async fn send(&self, lines: &[LogLine]) -> Result<Rejections, SendError> {
        let body = match &self.format {
            Format::Loki { labels } => loki::encode(lines, &self.node, labels),
            Format::Otlp => otlp::encode(lines, &self.node),
        };
        let request = self.http.client().post(&self.url).headers(self.headers.clone()).body(body);
        let failed = |error: reqwest::Error| match error.is_timeout() {
            true => Failure::new(format!("request to {} timed out", self.url)),
            false => Failure::new(format!("{}: {}", self.url, root_cause(&error))),
        };
        let reply = self.network.send(request.timeout(self.request_timeout)).await.map_err(failed)?;
        let status = reply.status();
        let delay = reply.headers().get(RETRY_AFTER).cloned();
        let text = read_body(reply, Self::MAX_RESPONSE_BYTES).await;
        if status.is_success() {
            // The status has acknowledged the lines, even if the body is truncated.
            return Ok(match self.format {
                Format::Loki { .. } => Rejections::default(),
                Format::Otlp => otlp::parse_rejections(&text.unwrap_or_default()),
            });
        }
        let text = text.unwrap_or_default();
        let text = self.redact_secrets(&String::from_utf8_lossy(&text));
        let reason = format!("{status}: {}", text.lines().next().unwrap_or_default().trim());
        match status {
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
                Err(SendError::Rejected(reason))
            }
            _ => {
                let seconds = delay.and_then(|delay| delay.to_str().ok()?.parse().ok());
                let reason = format!("{} returned {reason}", self.url);
                Err(Failure { reason, delay: seconds.map(Duration::from_secs) }.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn sink(url: String) -> HttpSink {
        let secret = SecretName::new("key").unwrap();
        let endpoint = HttpEndpoint {
            url,
            headers: BTreeMap::new(),
            secret_headers: BTreeMap::from([("Authorization".into(), secret.clone())]),
        };
        let secrets = BTreeMap::from([(secret, SecretValue::from(b"Bearer hunter2".to_vec()))]);
        let context = NodeContext {
            node: Name::new("n1").unwrap(),
            authorities: "/nowhere".into(),
            environment: BTreeMap::new(),
            user: None,
            shim: Vec::new(),
        };
        HttpSink::new(&endpoint, &secrets, Format::Otlp, &context, Network::Agent).unwrap()
    }

    #[test]
    fn secrets_appear_in_no_message() {
        let sink = sink("http://localhost".into());
        assert_eq!(sink.redact_secrets("Bearer hunter2 is wrong: hunter2"), "… … is wrong: …");
        assert!(!format!("{sink:?}").contains("hunter2"));
    }

    #[tokio::test]
    async fn a_request_to_an_unresponsive_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let sink = HttpSink { request_timeout: Duration::from_millis(200), ..sink(url.clone()) };
        match sink.send(&[]).await {
            Err(SendError::Failed(failure)) => {
                assert_eq!(failure.reason, format!("request to {url}/v1/logs timed out"))
            }
            other => panic!("{other:?}"),
        }
    }
}
