use std::net::Ipv4Addr;

use http::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue, ORIGIN};
use icefield_pki::LocalToken;
use url::Url;

use crate::{ErrorBody, ErrorCode};

/// Checks the headers of a request that came over plain HTTP, before anything else is done with it.
///
/// A web page can make its own name resolve to 127.0.0.1 (DNS rebinding), and the browser then lets it send requests here. So requests with
/// host names of other machines and from pages of other origins are rejected, whatever token they carry.
///
/// # Errors
/// The request is rejected. The error is the response to send, which says what is missing.
pub fn authorize_local(token: &LocalToken, headers: &HeaderMap) -> Result<(), ErrorBody> {
    let forbidden = |message: &str| Err(ErrorBody::new(ErrorCode::Forbidden, message));
    let mut hosts = headers.get_all(HOST).iter().map(HeaderValue::to_str);
    let (Some(Ok(host)), None) = (hosts.next(), hosts.next()) else {
        return forbidden("the request must have exactly one Host header, like `Host: 127.0.0.1:9000`");
    };
    let (name, port) = host.split_once(':').unwrap_or((host, "80"));
    if !is_loopback(name) || port.parse::<u16>().is_err() {
        return forbidden("this cluster accepts only local requests; connect to 127.0.0.1 or localhost");
    }
    let own = |origin: &HeaderValue| origin.as_bytes().eq_ignore_ascii_case(format!("http://{host}").as_bytes());
    if !headers.get_all(ORIGIN).iter().all(own) {
        return forbidden("cross-origin requests are not allowed");
    }
    let shown = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let problem = match shown.map(str::parse::<LocalToken>) {
        Some(Ok(shown)) if shown == *token => return Ok(()),
        Some(_) => "the request has an invalid token",
        None => "the request has no token",
    };
    let message = format!(
        "{problem}; this cluster is restricted to the user who started it, whose token is in the file `token` of the cluster's \
         data directory"
    );
    Err(ErrorBody::new(ErrorCode::Unauthenticated, message))
}

/// Returns true if the URL's host is an IPv4 loopback address, as in clusters without TLS.
pub fn is_local_url(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| url.host_str().is_some_and(is_loopback))
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<Ipv4Addr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use http::header::HeaderName;

    use super::*;

    fn status(token: &LocalToken, head: &[(HeaderName, &str)]) -> u16 {
        let headers = head.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect();
        authorize_local(token, &headers).map_or_else(|rejection| rejection.code.status(), |()| 200)
    }

    #[test]
    fn only_the_token_opens_and_only_from_this_machine() {
        let token = LocalToken::generate().unwrap();
        let bearer = format!("Bearer {}", token.reveal());
        let other = format!("Bearer {}", LocalToken::generate().unwrap().reveal());
        let with = |host: &str| status(&token, &[(HOST, host), (AUTHORIZATION, &bearer)]);
        for host in ["127.0.0.1:9000", "127.9.8.7", "localhost:9000", "LOCALHOST"] {
            assert_eq!(with(host), 200, "{host}");
        }
        for host in [
            "evil.example",
            "127.0.0.1.evil.example:9000",
            "10.0.0.1",
            "0.0.0.0:9000",
            "",
            ":80",
            "127.0.0.1@x",
            "127.0.0.1:80@x",
        ] {
            assert_eq!(with(host), 403, "{host}");
        }
        let host = (HOST, "127.0.0.1:9000");
        assert_eq!(status(&token, &[(AUTHORIZATION, &bearer)]), 403, "without a host");
        assert_eq!(status(&token, std::slice::from_ref(&host)), 401);
        for wrong in [&*other, &bearer[7..], "Bearer", "Basic eDp5", "Bearer icefield-user.aa"] {
            assert_eq!(status(&token, &[host.clone(), (AUTHORIZATION, wrong)]), 401, "{wrong}");
        }
        let from = |origin: &str| status(&token, &[host.clone(), (ORIGIN, origin), (AUTHORIZATION, &bearer)]);
        assert_eq!(from("http://127.0.0.1:9000"), 200);
        for origin in ["http://127.0.0.1:8000", "https://evil.example", "null", "http://localhost:9000"] {
            assert_eq!(from(origin), 403, "{origin}");
        }
    }

    #[test]
    fn local_urls_are_those_of_loopback_addresses() {
        for url in ["http://127.0.0.1:7700", "http://localhost", "http://127.1/x"] {
            assert!(is_local_url(url), "{url}");
        }
        for url in ["http://10.9.9.9:7700", "http://127.0.0.1@evil.example", "http://localhost.evil.example", "x", ""] {
            assert!(!is_local_url(url), "{url}");
        }
    }
}
