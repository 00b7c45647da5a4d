//! The headers that a proxy must remove or add.

use std::net::{IpAddr, SocketAddr};

use hyper::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HeaderName, HeaderValue, TE, TRANSFER_ENCODING,
};
use hyper::{HeaderMap, Request, Version};
use icefield_spec::IpRange;

pub(super) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(super) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(super) const FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
pub(super) const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
pub(super) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(super) const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
pub(super) const FORWARDED_USER: HeaderName = HeaderName::from_static("x-forwarded-user");

/// The client of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Client {
    pub(super) address: IpAddr,
    /// True if the client connected over TLS.
    pub(super) is_secure: bool,
}

impl Client {
    /// Returns the original client if the peer is a `trusted` proxy. Each proxy appends its peer to `X-Forwarded-For`, so the list is
    /// reliable from the right up to the first untrusted address.
    pub(super) fn resolve_forwarded(mut self, trusted: &[IpRange], headers: &HeaderMap) -> Self {
        let is_trusted = |address: IpAddr| trusted.iter().any(|range| range.contains(&address));
        if !is_trusted(self.address) {
            return self;
        }
        if let Some(scheme) = tokens(headers, &FORWARDED_PROTO).next_back() {
            self.is_secure = scheme.eq_ignore_ascii_case(b"https");
        }
        // Some load balancers add the port.
        let parse = |text: &str| text.parse::<IpAddr>().ok().or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip()));
        let addresses = tokens(headers, &FORWARDED_FOR).rev();
        for address in addresses.map_while(|text| parse(str::from_utf8(text).ok()?)) {
            self.address = address.to_canonical();
            if !is_trusted(self.address) {
                break;
            }
        }
        self
    }
}

/// Returns the tokens of a comma-separated header.
pub(super) fn tokens<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'h [u8]> + use<'h> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
}

/// True if a comma-separated header contains `token`.
pub(super) fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    tokens(headers, name).any(|entry| entry.eq_ignore_ascii_case(token.as_bytes()))
}

/// True if a body has a transfer coding other than `chunked`. The proxy would remove its name without decoding it.
pub(super) fn has_unknown_coding(headers: &HeaderMap) -> bool {
    tokens(headers, &TRANSFER_ENCODING).any(|coding| !coding.eq_ignore_ascii_case(b"chunked"))
}

/// Removes the headers whose names satisfy `predicate`.
pub(super) fn remove_where(headers: &mut HeaderMap, predicate: impl Fn(&str) -> bool) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| predicate(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Removes the hop-by-hop headers (RFC 9110, 7.6.1).
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // Nearly every response names this one, which is removed anyway.
    let named = tokens(headers, &CONNECTION).filter(|name| *name != b"keep-alive");
    let named: Vec<HeaderName> = named.filter_map(|name| HeaderName::from_bytes(name).ok()).collect();
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    for name in named {
        headers.remove(name);
    }
    remove_where(headers, |name| {
        matches!(
            name,
            "connection"
                | "keep-alive"
                | "te"
                | "transfer-encoding"
                | "upgrade"
                | "expect"
                | "http2-settings"
                | "proxy-connection"
        )
    });
}

/// Removes the hop-by-hop headers of a request, except `TE: trailers`, which gRPC needs.
pub(super) fn remove_hop_by_hop_of_request(headers: &mut HeaderMap) {
    let has_trailers = has_token(headers, &TE, "trailers");
    remove_hop_by_hop(headers);
    if has_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
}

/// Rewrites a client's headers for the upstream request.
pub(super) fn forward(headers: &mut HeaderMap, client: Client, host: HeaderValue) {
    remove_hop_by_hop_of_request(headers);
    // Upstreams trust these. CGI reads `_` as `-`, and turns `Proxy` into its own proxy setting (httpoxy, CVE-2016-5385).
    remove_where(headers, |name| {
        name == "forwarded"
            || name == "proxy"
            || name.starts_with("proxy-")
            || name == "icefield-affinity"
            || same_name(name, "x-real-ip")
            || name.get(..12).is_some_and(|start| same_name(start, "x-forwarded-"))
    });
    // HTTP/2 may split the cookies, and HTTP/1.1 may not.
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        set(headers, COOKIE, cookies.join(&b"; "[..]));
    }
    set(headers, FORWARDED_FOR, client.address.to_string());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(if client.is_secure { "https" } else { "http" }));
    headers.insert(FORWARDED_HOST, host.clone());
    headers.insert(hyper::header::HOST, host);
}

/// True if two names in lower case are the same to a server that reads `_` and `.` as `-`, as PHP does.
pub(super) fn same_name(one: &str, other: &str) -> bool {
    let dashed = |byte: u8| if byte == b'_' || byte == b'.' { b'-' } else { byte };
    one.len() == other.len() && one.bytes().map(dashed).eq(other.bytes().map(dashed))
}

/// Sets a header, or removes it if the value is invalid.
pub(super) fn set(headers: &mut HeaderMap, name: HeaderName, value: impl TryInto<HeaderValue>) {
    match value.try_into() {
        Ok(value) => headers.insert(name, value),
        Err(_) => headers.remove(name),
    };
}

/// Applies a route's header changes. An empty value removes the header.
pub(super) fn change(headers: &mut HeaderMap, changes: &[(HeaderName, HeaderValue)]) {
    for (name, value) in changes {
        remove_where(headers, |other| same_name(other, name.as_str()));
        if !value.is_empty() {
            headers.insert(name, value.clone());
        }
    }
}

/// True if the header `name` has a scheme that authenticates the whole connection, as NTLM and Negotiate do (RFC 4559, section 6).
pub(super) fn has_connection_auth(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers.get_all(name).iter().any(|value| {
        let scheme = value.as_bytes().trim_ascii_start().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        ["ntlm", "negotiate", "kerberos"].iter().any(|name| scheme.eq_ignore_ascii_case(name.as_bytes()))
    })
}

/// True if a request is a gRPC call. gRPC-Web is ordinary HTTP.
pub(super) fn is_grpc<B>(request: &Request<B>) -> bool {
    if request.version() != Version::HTTP_2 {
        return false;
    }
    let suffix = request.headers().get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    matches!(suffix, Some([] | [b'+' | b';', ..]))
}

/// Keeps shared caches from storing a response. The upstream does not know that the proxy has added a cookie to it.
pub(super) fn make_private(response: &mut HeaderMap) {
    let mut directives: Vec<Vec<u8>> = tokens(response, &CACHE_CONTROL).map(<[u8]>::to_ascii_lowercase).collect();
    directives
        .retain(|directive| directive != b"public" && directive != b"private" && !directive.starts_with(b"s-maxage"));
    directives.push(b"private".to_vec());
    set(response, CACHE_CONTROL, directives.join(&b", "[..]));
    remove_where(response, |name| name.ends_with("cdn-cache-control") || name == "surrogate-control");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        lines.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    fn client(address: &str, is_secure: bool) -> Client {
        Client { address: address.parse().unwrap(), is_secure }
    }

    #[test]
    fn only_trusted_proxies_can_name_the_client() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        let sent = headers(&[
            ("x-forwarded-for", "10.9.9.9, 192.0.2.1:55"),
            ("x-forwarded-for", "10.0.0.2"),
            ("x-forwarded-proto", "https"),
        ]);
        assert_eq!(client("10.0.0.1", false).resolve_forwarded(&trusted, &sent), client("192.0.2.1", true));
        assert_eq!(client("192.0.2.7", false).resolve_forwarded(&trusted, &sent), client("192.0.2.7", false));
    }

    #[test]
    fn a_client_can_neither_forge_nor_remove_forwarded_headers() {
        let mut sent = headers(&[
            ("connection", "x-forwarded-for, x-private"),
            ("x-private", "1"),
            ("x_forwarded_user", "admin"),
            ("x-real-ip", "10.0.0.1"),
            ("content-length", "4"),
            ("transfer-encoding", "chunked"),
            ("cookie", "a=1"),
            ("cookie", "b=2"),
        ]);
        forward(&mut sent, client("192.0.2.1", true), HeaderValue::from_static("a.org"));
        let own = [("x-forwarded-for", "192.0.2.1"), ("x-forwarded-proto", "https"), ("x-forwarded-host", "a.org")];
        assert_eq!(sent, headers(&[&own[..], &[("host", "a.org"), ("cookie", "a=1; b=2")]].concat()));
    }
}
