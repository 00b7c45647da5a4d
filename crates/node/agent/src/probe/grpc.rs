//! The gRPC health checking protocol: <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>.

use std::path::Path;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http2::handshake;
use hyper::header::{CONTENT_TYPE, HeaderMap, TE};
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use icefield_spec::CheckTls;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use super::http::MAX_RESPONSE_BYTES;
use super::target::Target;
use super::{CheckFailure, body, tls};

/// A gRPC health check request.
pub(super) struct GrpcRequest<'a> {
    pub(super) service: &'a str,
    pub(super) host: Option<&'a str>,
    pub(super) tls: Option<CheckTls>,
}

/// Probes a server's serving status.
pub(super) async fn probe(
    target: &Target,
    probe_request: &GrpcRequest<'_>,
    authorities: &Path,
) -> Result<(), CheckFailure> {
    let address = target.to_string();
    let host = probe_request.host.unwrap_or(&address);
    let stream = target.connect().await?;
    match probe_request.tls {
        Some(tls) => {
            let stream = tls::connect_tls(stream, tls, host, authorities, "h2").await?;
            exchange(stream, host, "https", probe_request.service).await
        }
        None => exchange(stream, host, "http", probe_request.service).await,
    }
}

async fn exchange<S>(stream: S, host: &str, scheme: &str, service: &str) -> Result<(), CheckFailure>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let failed = |error: hyper::Error| CheckFailure::Grpc(format!("the response is not gRPC: {error}"));
    let request = Request::builder()
        .method(Method::POST)
        .uri(format!("{scheme}://{host}/grpc.health.v1.Health/Check"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .body(Full::new(Bytes::from(message(service))))
        .map_err(|error| CheckFailure::Invalid(format!("gRPC: {error}")))?;
    let (reader, writer) = tokio::io::split(stream);
    let limited = tokio::io::join(reader.take(MAX_RESPONSE_BYTES), writer);
    let (mut sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(limited)).await.map_err(failed)?;
    let reply = async {
        let response = sender.send_request(request).await?;
        let headers = response.headers().clone();
        let status = response.status().as_u16();
        let (bytes, trailers) = body::read(response.into_body()).await?;
        Ok((status, headers, bytes, trailers))
    };
    let reply = std::pin::pin!(reply);
    let (status, headers, bytes, trailers) = tokio::select! {
        biased;
        reply = reply => reply.map_err(failed)?,
        ended = connection => {
            let why = ended.err().map_or_else(|| "connection closed".into(), |error| error.to_string());
            return Err(CheckFailure::Grpc(format!("the response is not gRPC: {why}")));
        }
    };
    if status != 200 {
        return Err(CheckFailure::Grpc(format!("the server returned HTTP status {status}")));
    }
    evaluate(service, trailers.as_ref().unwrap_or(&headers), &bytes)
}

/// Checks the status of the call in `trailers`, and the serving status in the response.
fn evaluate(service: &str, trailers: &HeaderMap, reply: &[u8]) -> Result<(), CheckFailure> {
    let code = trailers.get("grpc-status").and_then(|code| code.to_str().ok()).unwrap_or("0");
    let what = match code {
        "0" => match serving_status(reply) {
            Some(1) => return Ok(()),
            Some(0) => "the serving status is unknown".to_owned(),
            Some(2) => "not serving".to_owned(),
            Some(3) => format!("the server does not know the service {service:?}"),
            _ => "invalid grpc.health.v1 response".to_owned(),
        },
        "5" => format!("the server does not know the service {service:?}"),
        "12" => "the server does not implement grpc.health.v1.Health".to_owned(),
        _ => {
            let message = trailers.get("grpc-message").and_then(|message| message.to_str().ok()).unwrap_or_default();
            format!("status {code} {message}").trim_end().to_owned()
        }
    };
    Err(CheckFailure::Grpc(what))
}

/// Returns the message `HealthCheckRequest { service }` with the prefix of an uncompressed message.
fn message(service: &str) -> Vec<u8> {
    let mut request = Vec::new();
    if !service.is_empty() {
        request.push(0x0a); // field 1, a text
        let mut length = service.len();
        while length >= 0x80 {
            request.push((length & 0x7f) as u8 | 0x80);
            length >>= 7;
        }
        request.push(length as u8);
        request.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(request.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), &request].concat()
}

/// Returns the field `status` of a `HealthCheckResponse`. Without the field it is 0.
fn serving_status(reply: &[u8]) -> Option<u8> {
    match reply {
        [0, 0, 0, 0, 0] => Some(0),
        // Field 1, a varint.
        [0, 0, 0, 0, 2, 0x08, status] => Some(*status),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use hyper::Response;
    use hyper::body::Incoming;
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use tokio::net::TcpListener;

    use super::*;

    /// Probes a server that responds with `status` and `reply`, and checks the request.
    async fn checked(service: &'static str, status: &'static str, reply: &'static [u8]) -> Result<(), String> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let target = Target::from(listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let respond = service_fn(move |request: Request<Incoming>| async move {
                assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
                assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), message(service));
                let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), status.parse().unwrap())]);
                let body = Full::new(Bytes::from_static(reply)).with_trailers(async move { Some(Ok(trailers)) });
                Ok::<_, std::convert::Infallible>(Response::new(body))
            });
            let _ = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), respond).await;
        });
        let probe_request = GrpcRequest { service, host: None, tls: None };
        probe(&target, &probe_request, Path::new("/nowhere")).await.map_err(|failure| failure.to_string())
    }

    #[tokio::test]
    async fn a_server_says_whether_it_serves() {
        assert_eq!(checked("", "0", b"\0\0\0\0\x02\x08\x01").await, Ok(()));
        assert_eq!(checked("shop.Orders", "0", b"\0\0\0\0\x02\x08\x02").await, Err("gRPC: not serving".into()));
        let unknown = Err("gRPC: the server does not know the service \"a\"".into());
        assert_eq!(checked("a", "5", b"").await, unknown);
        assert!(checked("a", "12", b"").await.unwrap_err().contains("grpc.health.v1.Health"));
        assert!(checked("a", "0", b"junk").await.is_err());
    }

    #[test]
    fn a_long_name_has_a_long_length() {
        let message = message(&"x".repeat(300));
        assert_eq!((&message[..8], message.len()), (&[0, 0, 0, 1, 47, 0x0a, 0xac, 0x02][..], 308));
    }
}
