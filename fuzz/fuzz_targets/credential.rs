//! Tokens, certificates, signing requests and the SNI names of the mesh keep their meaning when they are written again.

#![cfg_attr(fuzzing, no_main)]

use std::sync::LazyLock;
use std::time::Duration;

use icefield_pki::{
    CertificateAuthority, Chain, Identity, Join, SigningRequest, Token, TokenKind, User, parse_port_name, port_name,
    service_of,
};
use icefield_spec::Timestamp;

const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);
static CA: LazyLock<CertificateAuthority> =
    LazyLock::new(|| CertificateAuthority::create(&"shop".parse().unwrap(), NOW).unwrap());

fn check_token<K: TokenKind>(text: &str) {
    if let Ok(token) = text.parse::<Token<K>>() {
        assert!(token.reveal().eq_ignore_ascii_case(text.trim()));
    }
}

fn check(data: &[u8]) {
    let identity = Identity::of(&data.into());
    let service = service_of(&data.into());
    assert!(identity.is_err() || service.is_none(), "a service passes for a machine");

    let Ok(text) = str::from_utf8(data) else { return };
    check_token::<Join>(text);
    check_token::<User>(text);
    if let Ok(chain) = Chain::from_pem(text) {
        assert_eq!(Chain::from_pem(&chain.to_pem()).unwrap().certificates(), chain.certificates());
    }
    let node = Identity::Node("n1".parse().unwrap());
    if let Ok(chain) = CA.issue(&SigningRequest::from_pem(text), &node, Duration::from_secs(3_600), NOW) {
        assert_eq!(chain.identity(), &node, "the request chose its own identity");
    }
    if let Some((service, port)) = parse_port_name(text)
        && let Some(name) = port_name(&service, port)
    {
        assert_eq!(parse_port_name(&name.to_str()), Some((service, port)));
    }
}

icefield_fuzz::target!(check);
