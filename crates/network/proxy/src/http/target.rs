//! Parsing and normalization of the request host and path.

use std::borrow::Cow;

use hyper::Request;
use hyper::header::{HOST, HeaderValue};
use hyper::http::uri::Authority;
use percent_encoding::percent_decode_str;

/// Returns the authority (host and port) of a request; `None` if it is missing, is repeated or has userinfo.
pub(super) fn authority<B>(request: &Request<B>) -> Option<Authority> {
    let mut headers = request.headers().get_all(HOST).iter().map(HeaderValue::as_bytes);
    let authority = match (request.uri().authority(), headers.next(), headers.next()) {
        (_, _, Some(_)) => return None,
        (Some(authority), ..) => authority.clone(),
        (None, header, None) => header?.try_into().ok()?,
    };
    let port = authority.as_str().strip_prefix(authority.host())?;
    let is_name = authority.as_str().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte));
    let is_plain = !authority.host().starts_with('.') && (port.is_empty() || authority.port().is_some());
    (is_name && is_plain && authority.as_str().len() < 300).then_some(authority)
}

/// Returns the host of an authority, normalized for route matching.
pub(super) fn host(authority: &Authority) -> Cow<'_, str> {
    let host = authority.host().trim_end_matches('.');
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) { host.to_ascii_lowercase().into() } else { host.into() }
}

/// Normalizes a path as the most lenient server would: decodes escapes, drops parameters and empty segments, and treats backslashes as
/// slashes. Returns `None` if the result has a `.` or `..` segment, or if a parameter hides a slash.
///
/// A request is served only if the raw and the normalized path match the same route. So `/%61dmin` and `//admin` cannot bypass the rules of
/// `/admin/*`, and no path has to be rewritten.
pub(super) fn normalized_path(path: &str) -> Option<Cow<'_, str>> {
    let rest = path.strip_prefix('/')?;
    if !path.contains(['%', '\\', ';']) && !path.contains("//") && !path.contains("/.") {
        return Some(path.into());
    }
    // Some servers remove parameters before they decode, and others after.
    let without_parameters: Vec<&str> = rest.split('/').filter_map(|part| part.split(';').next()).collect();
    let lenient = decoded(rest)?;
    (decoded(&without_parameters.join("/"))? == lenient).then_some(lenient.into())
}

fn decoded(rest: &str) -> Option<String> {
    let mut lenient = String::from("/");
    for (at, part) in percent_decode_str(rest).decode_utf8_lossy().split(['/', '\\']).enumerate() {
        let part = part.split([';', '\0']).next().unwrap_or_default();
        if part == "." || part == ".." {
            return None;
        }
        if at > 0 && !lenient.ends_with('/') {
            lenient.push('/');
        }
        lenient.push_str(part);
    }
    Some(lenient)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn obfuscated_paths_are_normalized() {
        for path in
            ["/admin/x", "//admin//x", "/%61dmin%2Fx", "/admin;a=b/x", "/admin\\x", "/;/admin/x;y", "/admin%00.png/x"]
        {
            assert_eq!(normalized_path(path).as_deref(), Some("/admin/x"), "{path}");
        }
        for path in ["/a/../b", "/a/%2e%2E/b", "/a/..;/b", "/a%2f..%5cb", "/./a", "/a/..", "*", "/a;%2fx/b", "/;\\x/b"]
        {
            assert_eq!(normalized_path(path), None, "{path}");
        }
        assert_eq!(normalized_path("/.well-known/a..b/").as_deref(), Some("/.well-known/a..b/"));
    }

    #[test]
    fn a_request_has_exactly_one_plain_host() {
        let found = |uri: &str, hosts: &[&str]| {
            let request = hosts.iter().fold(Request::get(uri), |request, host| request.header(HOST, *host));
            authority(&request.body(()).unwrap()).map(|authority| host(&authority).into_owned())
        };
        assert_eq!(found("/", &["Shop.Example.:8443"]).as_deref(), Some("shop.example"));
        assert_eq!(found("http://a.org/", &["b.org"]).as_deref(), Some("a.org"));
        for hosts in [&[][..], &["a", "b"], &["user@a"], &["a/b"], &["z,a"], &[".a.org"], &["a.org:evil.org"], &[""]] {
            assert_eq!(found("/", hosts), None, "{hosts:?}");
        }
    }

    proptest! {
        #[test]
        fn a_lenient_path_has_no_relative_or_empty_part(path in r"/([a./;\\]|%2[eEfF]|%5c|%|%ff){0,12}") {
            if let Some(lenient) = normalized_path(&path) {
                prop_assert!(!lenient.contains("//") && lenient.split('/').all(|part| part != "." && part != ".."));
            }
        }
    }
}
