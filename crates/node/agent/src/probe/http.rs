use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;

use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{ACCEPT, CONNECTION, HOST, HeaderName, HeaderValue, LOCATION, USER_AGENT};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use icefield_spec::HttpCheck;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use super::target::Target;
use super::{CheckFailure, body, tls};

/// An HTTP health check request.
struct HttpRequest<'a> {
    check: &'a HttpCheck,
    /// The value of the header `Host`.
    host: &'a str,
    path: &'a str,
}

/// The parts of a response that a check looks at.
struct ProbeResponse {
    status: u16,
    location: Option<String>,
    /// The first 64 KiB of the body.
    body: Vec<u8>,
}

/// Requests `path` and checks the response.
///
/// Each request has its own connection, without the pools and the memory of a client library.
pub(super) async fn probe(
    target: &Target,
    path: &str,
    check: &HttpCheck,
    authorities: &Path,
) -> Result<(), CheckFailure> {
    let address = target.to_string();
    let host = check.host().unwrap_or(&address);
    let mut path = path.to_owned();
    let mut redirects = 0;
    loop {
        let probe_request = HttpRequest { check, host, path: &path };
        let reply = request(target, &probe_request, authorities).await?;
        let is_redirect = check.follow && (300..400).contains(&reply.status);
        let next = if is_redirect {
            reply.location.as_deref().and_then(|location| probe_request.redirected(location))
        } else {
            None
        };
        match next {
            Some(_) if redirects == HttpCheck::MAX_REDIRECTS => {
                return Err(CheckFailure::Redirects(probe_request.describe()));
            }
            Some(next) => path = next,
            None => return probe_request.evaluate(&reply),
        }
        redirects += 1;
    }
}

async fn request(
    target: &Target,
    probe_request: &HttpRequest<'_>,
    authorities: &Path,
) -> Result<ProbeResponse, CheckFailure> {
    let stream = target.connect().await?;
    if let Some(tls) = probe_request.check.tls {
        let stream = tls::connect_tls(stream, tls, probe_request.host, authorities, "http/1.1").await?;
        return Ok(exchange(stream, probe_request).await?.0);
    }
    let (reply, stream) = exchange(stream, probe_request).await?;
    if matches!(stream.try_read(&mut [0]), Ok(0)) {
        // The server has closed the connection, so a reset harms nobody. A regular close would cost more than the request
        // did.
        let _ = stream.set_zero_linger();
    }
    Ok(reply)
}

/// The maximum number of response bytes to read. Without it, a replica could stall the whole agent: hyper reads any number of 1xx
/// responses, such as `100 Continue`, without yielding.
pub(super) const MAX_RESPONSE_BYTES: u64 = 256 << 10;

/// Sends the request and reads the response. Returns the connection, too.
async fn exchange<S>(stream: S, probe_request: &HttpRequest<'_>) -> Result<(ProbeResponse, S), CheckFailure>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let failed = |error: hyper::Error| match error.is_parse() || error.is_incomplete_message() {
        true => CheckFailure::NotHttp(probe_request.describe()),
        false => CheckFailure::Disconnected { request: probe_request.describe(), source: error },
    };
    let (reader, writer) = tokio::io::split(stream);
    let limited = tokio::io::join(reader.take(MAX_RESPONSE_BYTES), writer);
    let (sender, mut connection) = handshake(TokioIo::new(limited)).await.map_err(failed)?;
    let reply = {
        let mut reply = pin!(reply(sender, probe_request.request()?));
        tokio::select! {
            biased;
            reply = &mut reply => reply,
            _ = poll_fn(|context| connection.poll_without_shutdown(context)) => reply.await,
        }
    };
    let (reader, writer) = connection.into_parts().io.into_inner().into_inner();
    Ok((reply.map_err(failed)?, reader.into_inner().unsplit(writer)))
}

async fn reply(
    mut sender: SendRequest<Empty<Bytes>>,
    request: Request<Empty<Bytes>>,
) -> Result<ProbeResponse, hyper::Error> {
    let response = sender.send_request(request).await?;
    let status = response.status().as_u16();
    let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok()).map(str::to_owned);
    // The body is read because a server may log an error if the connection closes in the middle of its response. Whether
    // it ends as announced does not matter.
    let body = body::read(response.into_body()).await.map_or(Vec::new(), |(bytes, _)| bytes);
    Ok(ProbeResponse { status, location, body })
}

impl HttpRequest<'_> {
    /// Describes the request for messages, such as `GET /health`.
    fn describe(&self) -> String {
        format!("{} {}", self.check.method.as_str(), self.path)
    }

    fn request(&self) -> Result<Request<Empty<Bytes>>, CheckFailure> {
        let invalid = |error: &dyn std::fmt::Display| CheckFailure::Invalid(format!("{}: {error}", self.describe()));
        let mut request = Request::builder()
            .method(self.check.method.as_str())
            .uri(self.path)
            .header(HOST, self.host)
            .header(USER_AGENT, "icefield")
            .header(ACCEPT, "*/*")
            .header(CONNECTION, "close")
            .body(Empty::new())
            .map_err(|error| invalid(&error))?;
        for (name, value) in &self.check.headers {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| invalid(&error))?;
            let value = HeaderValue::from_str(value).map_err(|error| invalid(&error))?;
            request.headers_mut().insert(name, value);
        }
        Ok(request)
    }

    /// Returns the path that a redirect leads to, or `None` if it leads to another server.
    fn redirected(&self, location: &str) -> Option<String> {
        if location.starts_with('/') && !location.starts_with("//") {
            return Some(location.to_owned());
        }
        if !location.contains(':') && !location.starts_with("//") {
            // Relative to the directory of the current path.
            let path = self.path.split('?').next().unwrap_or_default();
            return Some(format!("{}/{location}", path.rsplit_once('/').map_or("", |(directory, _)| directory)));
        }
        let target: Uri = location.parse().ok()?;
        let scheme = if self.check.tls.is_some() { "https" } else { "http" };
        let is_same = target.scheme_str() == Some(scheme)
            && target.authority().is_some_and(|authority| authority.as_str().eq_ignore_ascii_case(self.host));
        is_same.then(|| target.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string))
    }

    fn evaluate(&self, reply: &ProbeResponse) -> Result<(), CheckFailure> {
        let ProbeResponse { status, body, .. } = reply;
        if !self.check.accepts(*status) {
            return Err(CheckFailure::Status {
                request: self.describe(),
                status: *status,
                reason: body::excerpt(body),
            });
        }
        match self.check.contains.as_deref() {
            Some(text) if !text.is_empty() && !body.windows(text.len()).any(|part| part == text.as_bytes()) => {
                Err(CheckFailure::Content { request: self.describe(), status: *status, text: text.to_owned() })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    const NOWHERE: &str = "/nowhere";

    /// Returns the result of a check of a server that sends one of `responses` for each request, and the requests.
    async fn checked(address: &str, check: &HttpCheck, responses: &[&[u8]]) -> (Result<(), String>, Vec<String>) {
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let target = Target::from(listener.local_addr().unwrap());
        let mut requests = Vec::new();
        let server = async {
            for reply in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 1024];
                let length = stream.read(&mut request).await.unwrap();
                requests.push(String::from_utf8_lossy(&request[..length]).into_owned());
                stream.write_all(reply).await.unwrap();
            }
            std::future::pending::<()>().await;
        };
        let result = tokio::select! {
            result = probe(&target, "/health", check, Path::new(NOWHERE)) => result,
            () = server => unreachable!("it never ends"),
        };
        (result.map_err(|failure| failure.to_string()), requests)
    }

    async fn probe_request(reply: &[u8]) -> Result<(), String> {
        checked("127.0.0.1", &HttpCheck::default(), &[reply]).await.0
    }

    #[tokio::test]
    async fn by_default_only_the_status_counts() {
        assert_eq!(probe_request(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await, Ok(()));
        assert_eq!(probe_request(b"HTTP/1.0 302 Found\r\n\r\n").await, Ok(()));
        assert_eq!(probe_request(b"HTTP/1.1 204\r\n\r\n").await, Ok(()));
        assert_eq!(probe_request(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort").await, Ok(()));
        assert_eq!(probe_request(b"HTTP/1.1 500 Oh no\r\n\r\n").await, Err("GET /health returned 500".into()));
        assert_eq!(probe_request(b"HTTP/1.1 404 Not Found\r\n\r\n").await, Err("GET /health returned 404".into()));
    }

    #[tokio::test]
    async fn a_failure_keeps_a_reason_in_plain_text() {
        let failure = async |body: &str| {
            let reply = format!("HTTP/1.1 503 No\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            probe_request(reply.as_bytes()).await.unwrap_err()
        };
        assert_eq!(failure("etcd has\nno quorum\n").await, "GET /health returned 503: etcd has no quorum");
        for useless in ["<!DOCTYPE html>", "\x1b[2J"] {
            assert_eq!(failure(useless).await, "GET /health returned 503");
        }
        assert!(failure(&"long ".repeat(10_000)).await.len() < 300);
    }

    #[tokio::test]
    async fn a_non_http_response_fails() {
        for junk in [b"" as &[u8], b"HTTP/1.1", b"\xff\x00\x80\n", b"SSH-2.0-OpenSSH\r\n", b"HTTP/1.1 -1 x\r\n"] {
            assert_eq!(probe_request(junk).await, Err("GET /health: the response is not HTTP".into()), "{junk:?}");
        }
    }

    #[tokio::test]
    async fn endless_informational_responses_are_cut_off() {
        let endless = b"HTTP/1.1 100 Continue\r\n\r\n".repeat(100_000);
        assert_eq!(probe_request(&endless).await, Err("GET /health: the response is not HTTP".into()));
    }

    #[tokio::test]
    async fn a_refused_connection_fails() {
        let free = Target::from(icefield_lab::reserve_port().unwrap());
        let message = probe(&free, "/", &HttpCheck::default(), Path::new(NOWHERE)).await.unwrap_err().to_string();
        assert!(message.starts_with(&format!("cannot connect to {free}: ")), "{message}");
    }

    #[tokio::test]
    async fn a_request_is_sent_as_declared() {
        let headers = BTreeMap::from([("host".into(), "shop.example".into()), ("X-Check".into(), "1".into())]);
        let check = HttpCheck { headers, contains: Some("ready".into()), ..HttpCheck::default() };
        let ready = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nall \r\n5\r\nready\r\n0\r\n\r\n";
        let (result, requests) = checked("::1", &check, &[ready]).await;
        assert_eq!(result, Ok(()));
        let request = requests[0].to_ascii_lowercase();
        assert!(request.contains("host: shop.example\r\n") && request.contains("x-check: 1\r\n"), "{request}");
        assert_eq!(request.matches("host:").count(), 1, "{request}");
        let (result, requests) = checked("::1", &check, &[b"HTTP/1.1 200 OK\r\n\r\nnot yet"]).await;
        assert_eq!(result, Err("GET /health returned 200 without \"ready\"".into()));
        assert_eq!(requests.len(), 1);
    }

    #[tokio::test]
    async fn redirects_are_followed_within_the_replica() {
        let headers = BTreeMap::from([("Host".into(), "shop.example".into())]);
        let check = HttpCheck { headers, follow: true, ..HttpCheck::default() };
        let there = b"HTTP/1.1 301 Moved\r\nLocation: /there\r\nContent-Length: 0\r\n\r\n" as &[u8];
        let absolute = b"HTTP/1.1 307 Moved\r\nLocation: http://shop.example/broken?a=b\r\nContent-Length: 0\r\n\r\n";
        let (result, requests) = checked("127.0.0.1", &check, &[there, absolute, b"HTTP/1.1 500 No\r\n\r\n"]).await;
        assert_eq!(result, Err("GET /broken?a=b returned 500".into()));
        assert!(requests[1].starts_with("GET /there HTTP/1.1\r\n"), "{requests:?}");
        let elsewhere = b"HTTP/1.1 301 Moved\r\nLocation: https://shop.example/\r\nContent-Length: 0\r\n\r\n";
        assert_eq!(checked("127.0.0.1", &check, &[elsewhere]).await.0, Ok(()), "that is another server");
        let (result, requests) = checked("127.0.0.1", &check, &[there; 6]).await;
        assert_eq!((result, requests.len()), (Err("GET /there: more than 5 redirects".into()), 6));
    }
}
