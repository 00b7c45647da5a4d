use data_encoding::BASE64;
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;

use crate::hash::Hash;

/// The hashes of the tokens that allow uploads. Without any, nobody may upload.
#[derive(Debug, Default)]
pub struct Tokens(Vec<Hash>);

impl Tokens {
    /// Reads tokens from a file's text, one on each line. Lines that begin with `#` are comments.
    pub fn read(text: &str) -> Self {
        let tokens = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self(tokens.map(|token| Hash::of(token.as_bytes())).collect())
    }

    /// True if there are no tokens.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if a request carries one of the tokens: as a bearer token, or as a password with any user name, which is
    /// how Nix sends a password from `netrc`.
    pub(super) fn authorizes(&self, headers: &HeaderMap) -> bool {
        let Some(text) = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()) else { return false };
        let Some((scheme, rest)) = text.split_once(' ') else { return false };
        let token = if scheme.eq_ignore_ascii_case("bearer") {
            rest.trim().as_bytes().to_vec()
        } else if scheme.eq_ignore_ascii_case("basic") {
            let Ok(pair) = BASE64.decode(rest.trim().as_bytes()) else { return false };
            let Some(colon) = pair.iter().position(|byte| *byte == b':') else { return false };
            pair[colon + 1..].to_vec()
        } else {
            return false;
        };
        // Comparing hashes instead of tokens prevents timing attacks.
        self.0.contains(&Hash::of(&token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_and_basic_auth_are_accepted() {
        let tokens = Tokens::read("# of the builders\nsecret\n\n");
        let authorizes = |text: &str| {
            let headers = [(AUTHORIZATION, text.parse().unwrap())].into_iter().collect();
            tokens.authorizes(&headers)
        };
        assert!(authorizes("Bearer secret"));
        assert!(authorizes(&format!("Basic {}", BASE64.encode(b"anyone:secret"))));
        for wrong in ["Bearer secre", "Bearer", "Bearer # of the builders", "Basic secret", "Basic !", "Digest secret"]
        {
            assert!(!authorizes(wrong), "{wrong}");
        }
        assert!(!Tokens::default().authorizes(&HeaderMap::new()));
    }
}
