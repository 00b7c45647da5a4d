//! Invariants of the private request handling, for the target in `fuzz/`.

use std::net::Ipv4Addr;
use std::time::Duration;

use hyper::Request;
use hyper::header::{CONNECTION, HOST, TRANSFER_ENCODING, UPGRADE};

use super::headers::{self, Client, FORWARDED_FOR, FORWARDED_USER};
use super::{compress, deadline, target};

/// Takes a request target, followed by lines of `name: value`. Panics if a path traversal or a forged header would be forwarded.
pub fn request(text: &str) {
    let mut lines = text.lines();
    let mut builder = Request::get(lines.next().unwrap_or_default());
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        builder = builder.header(name, value);
    }
    let Ok(mut request) = builder.body(()) else { return };

    if let Some(path) = target::normalized_path(request.uri().path()) {
        assert!(path.starts_with('/') && !path.contains("//") && !path.contains(['\\', ';', '\0']));
        assert!(path.split('/').all(|segment| segment != "." && segment != ".."));
    }
    let Some(authority) = target::authority(&request) else { return };
    let host = target::host(&authority);
    assert!(!host.contains(['@', '/']) && !host.ends_with('.') && host == host.to_lowercase());

    let map = request.headers_mut();
    compress::accepts_gzip(map);
    let timeout = deadline::of(map);
    deadline::shorten(map, Duration::from_millis(1));
    assert!(deadline::of(map) <= timeout);

    let peer = Client { address: Ipv4Addr::LOCALHOST.into(), is_secure: false };
    assert_eq!(peer.resolve_forwarded(&[], map), peer);
    let client = peer.resolve_forwarded(&["127.0.0.0/8".parse().unwrap()], map);
    headers::forward(map, client, authority.as_str().parse().unwrap());
    assert!(map.get_all(FORWARDED_FOR).iter().eq([&client.address.to_string()]));
    assert!(map.get_all(HOST).iter().eq([authority.as_str()]));
    for name in [CONNECTION, TRANSFER_ENCODING, UPGRADE, FORWARDED_USER] {
        assert!(!map.contains_key(name));
    }
}
