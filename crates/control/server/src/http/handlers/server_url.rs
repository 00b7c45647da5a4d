use axum::http::Uri;

use crate::error::ApiError;

/// Validates a server's advertised URL, and returns it without a trailing slash.
///
/// The URL is shown to users, and requests with tokens are sent there. So it must be a scheme and a host and nothing else. The scheme is
/// `https` in a cluster with certificates (`secure`); a cluster on this machine alone may also use `http`.
///
/// # Errors
/// The text is not such a URL.
pub(crate) fn server_url(text: &str, secure: bool) -> Result<String, ApiError> {
    let trimmed = text.strip_suffix('/').unwrap_or(text);
    let uri = trimmed.parse::<Uri>().unwrap_or_default();
    let is_url = match (uri.scheme_str(), uri.authority()) {
        (Some(scheme), Some(authority)) => {
            (scheme == "https" || (scheme == "http" && !secure))
                && !authority.host().is_empty()
                && !authority.as_str().contains('@')
                && !authority.as_str().ends_with(':')
                && format!("{scheme}://{authority}") == trimmed
        }
        _ => false,
    };
    match is_url {
        true => Ok(trimmed.to_owned()),
        false => Err(ApiError::invalid(format!(
            "invalid server URL {text:?}: expected a URL like {}://10.0.0.1:7700",
            if secure { "https" } else { "http" }
        ))),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_scheme_and_a_host_are_taken_and_nothing_else() {
        for url in ["https://10.0.0.1:7700", "https://s1.example", "https://[fd00::1]:7700"] {
            assert_eq!(server_url(url, true).unwrap(), url);
            assert_eq!(server_url(&format!("{url}/"), true).unwrap(), url);
        }
        assert_eq!(server_url("http://127.0.0.1:7700", false).unwrap(), "http://127.0.0.1:7700");
        for url in [
            "http://10.0.0.1:7700",
            "https://",
            "https://:7700",
            "https://10.0.0.1:7700@evil.example",
            "https://s1/v1",
            "https://s1//",
            "https://s1?x",
            "https://s1#x",
            "https://s1:",
            "https://s1\u{1b}[2J",
            "s1:7700",
            "file:///etc/passwd",
            "",
        ] {
            assert!(server_url(url, true).is_err(), "{url:?}");
        }
    }

    proptest! {
        #[test]
        fn what_is_taken_is_safe_to_show_and_to_append_a_path_to(text in "https?://[ -~]{0,20}|.{0,20}") {
            if let Ok(url) = server_url(&text, true) {
                prop_assert!(url.bytes().all(|byte| byte.is_ascii_graphic()));
                let asked: Uri = format!("{url}/v1/status").parse().unwrap();
                prop_assert_eq!(asked.path(), "/v1/status");
            }
        }
    }
}
