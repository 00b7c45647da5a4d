//! Validated git and SSH strings, safe to use as command arguments and in files.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The error for a string that does not have the expected form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidText(&'static str);

macro_rules! checked_text {
    ($(#[doc = $doc:literal])+ $name:ident, $is_valid:expr, $expected:literal) => {
        $(#[doc = $doc])+
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(String);

        impl $name {
            /// Returns the text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidText;

            fn try_from(text: String) -> Result<Self, InvalidText> {
                if $is_valid(&text) { Ok(Self(text)) } else { Err(InvalidText($expected)) }
            }
        }

        impl FromStr for $name {
            type Err = InvalidText;

            fn from_str(text: &str) -> Result<Self, InvalidText> {
                text.to_owned().try_into()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl schemars::JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({ "type": "string", "description": $expected })
            }
        }
    };
}

checked_text! {
    /// The SHA-1 hash of a commit.
    CommitId, is_commit, "a commit ID must be 40 hexadecimal digits"
}

checked_text! {
    /// The name of a branch, without `refs/heads/`.
    BranchName, is_branch,
    "a branch name must be valid in git and have at most 255 bytes, and no component may begin with '-'"
}

checked_text! {
    /// The name of a tag, without `refs/tags/`.
    TagName, is_branch,
    "a tag name must be valid in git and have at most 255 bytes, and no component may begin with '-'"
}

checked_text! {
    /// The name of a tag, in which `*` matches any text: `v1.*`.
    TagPattern, is_tag_pattern, "a tag pattern must be a tag name with '*' as a wildcard, like v1.*"
}

checked_text! {
    /// A public key as OpenSSH writes it, without its comment: `ssh-ed25519 AAAA…`.
    SshKey, is_key, "an SSH public key must be a key type, a space and base64 data, like `ssh-ed25519 AAAA…`"
}

checked_text! {
    /// The URL of an external repository.
    GitUrl, is_url,
    "a repository URL must begin with https://, http://, git:// or ssh://, or have the form git@HOST:PATH, and must contain no \
     password"
}

impl CommitId {
    /// Returns the abbreviated hash.
    pub fn short(&self) -> &str {
        &self.0[..8]
    }
}

fn is_commit(text: &str) -> bool {
    text.len() == 40 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Applies the rules of `git check-ref-format`, and also rejects what looks like an option or was not UTF-8.
fn is_branch(text: &str) -> bool {
    let is_part = |part: &str| !part.is_empty() && !part.starts_with(['.', '-']) && !part.ends_with(".lock");
    text.len() <= 255
        && !matches!(text, "HEAD" | "@")
        && !text.contains(|character: char| character.is_control() || " ~^:?*[\\\u{fffd}".contains(character))
        && !text.contains("..")
        && !text.contains("@{")
        && !text.ends_with('.')
        && text.split('/').all(is_part)
}

fn is_tag_pattern(text: &str) -> bool {
    is_branch(&text.replace('*', "x"))
}

fn is_key(text: &str) -> bool {
    let is_of = |text: &str, signs: &[u8]| {
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
    };
    text.len() <= 4_096 && text.split_once(' ').is_some_and(|(kind, key)| is_of(kind, b"-@.") && is_of(key, b"+/="))
}

fn is_url(text: &str) -> bool {
    let (is_ssh, authority) = match text.split_once("://") {
        Some((scheme @ ("https" | "http" | "git" | "ssh"), rest)) => {
            (scheme == "ssh", rest.split('/').next().unwrap_or_default())
        }
        Some(_) => return false,
        None => match text.split_once(':') {
            Some((authority, path))
                if authority.contains('@') && !authority.contains('/') && !path.starts_with(':') =>
            {
                (true, authority)
            }
            _ => return false,
        },
    };
    // Every user of the cluster can read the URL, and forges take tokens in the place of a user's name.
    let host = match authority.split_once('@') {
        Some((user, host)) if is_ssh && !user.contains(':') => host,
        Some(_) => return false,
        None => authority,
    };
    let is_word = |text: &str| text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[');
    text.len() <= 1_000 && text.bytes().all(|byte| byte.is_ascii_graphic()) && is_word(authority) && is_word(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_branch_looks_like_an_option_or_leads_elsewhere() {
        assert!(
            ["main", "feature/JIRA-12_x", "v1.2", "fix/#12", "renovate/@types+node", "修正"].into_iter().all(is_branch)
        );
        for bad in ["", "-x", "--upload-pack=x", "a/-b", "a..b", "../a", "a/", "a b", "a.lock", "HEAD", "a@{1}", "a\n"]
        {
            assert!(!is_branch(bad), "{bad}");
        }
    }

    #[test]
    fn a_url_names_a_network_and_no_secret() {
        assert!(
            ["https://a.example/b.git", "ssh://git@a:22/b", "git@a.example:o/r", "git://[::1]/r"]
                .into_iter()
                .all(is_url)
        );
        for bad in
            ["/srv/r", "file:///r", "ext::sh -c x", "ext::a@b", "https://token@a/b", "ssh://-oX/r", "-x@a:b", "a@-x:b"]
        {
            assert!(!is_url(bad), "{bad}");
        }
    }
}
