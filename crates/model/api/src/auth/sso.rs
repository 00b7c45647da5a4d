//! The single sign-on configuration, and the mapping of claims to permissions.
//!
//! It is not part of the spec, because deployers write specs, and this can create admins.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use icefield_spec::{Millis, Name, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Role;

/// The prefix of the names of users who log in through single sign-on. No other user's name has it.
pub const SSO_USER_PREFIX: &str = "sso-";

/// Claims that anybody with an account at Google, GitHub or GitLab can get with the value that a binding asks for.
const NON_IDENTIFYING_CLAIMS: [&str; 10] = [
    "iss",
    "aud",
    "email_verified",
    "ref",
    "ref_path",
    "ref_protected",
    "ref_type",
    "environment",
    "event_name",
    "workflow",
];

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// The OpenID providers that a cluster trusts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SsoConfig {
    /// The provider at which users log in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<UserProvider>,
    /// The providers whose ID tokens can be exchanged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ci: Vec<CiProvider>,
}

/// An OpenID provider for logins in a browser or with a device code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserProvider {
    /// The issuer URL, exactly as in the claim `iss`.
    pub issuer: String,
    /// The OAuth client ID.
    pub client_id: String,
    /// The scopes to request besides `openid`. If absent: those of `email`, `profile` and `groups` that the provider advertises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
    /// The lifetime of a session; 12 hours if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Millis>,
    /// The role bindings. An identity that matches none cannot log in.
    pub bindings: Vec<RoleBinding>,
}

/// An issuer of ID tokens for CI jobs and other workloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CiProvider {
    /// The issuer URL, exactly as in the claim `iss`.
    pub issuer: String,
    /// A value that the claim `aud` must contain.
    pub audience: String,
    /// The lifetime of a session; 30 minutes if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Millis>,
    /// The role bindings. An identity that matches none cannot log in.
    pub bindings: Vec<RoleBinding>,
}

/// Grants a role to identities that match all of the given claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleBinding {
    /// The required values, by claim name or JSON pointer. A value may contain one `*`. A list matches if one of its items does.
    pub claims: BTreeMap<String, String>,
    /// The role granted to a matching identity.
    pub role: Role,
    /// The namespaces that the role is limited to; the whole cluster if absent. It cannot be empty or null.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub namespaces: Option<BTreeSet<Name>>,
}

/// Keeps `namespaces:` without a value from meaning the whole cluster.
fn present<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<BTreeSet<Name>>, D::Error> {
    BTreeSet::deserialize(deserializer).map(Some)
}

/// The role and namespaces of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GrantedRole {
    /// The role granted to a matching identity.
    pub role: Role,
    /// The namespaces; all if empty.
    pub namespaces: BTreeSet<Name>,
}

/// The settings that both kinds of provider have, with defaults applied.
#[derive(Debug, Clone, Copy)]
pub struct TrustedIssuer<'a> {
    /// The issuer URL.
    pub url: &'a str,
    /// The required audience of ID tokens.
    pub audience: &'a str,
    /// The lifetime of a session.
    pub ttl: Millis,
    /// The role bindings.
    pub bindings: &'a [RoleBinding],
}

impl<'a> From<&'a UserProvider> for TrustedIssuer<'a> {
    fn from(UserProvider { issuer, client_id, ttl, bindings, .. }: &'a UserProvider) -> Self {
        Self { url: issuer, audience: client_id, ttl: ttl.unwrap_or(Millis::new(12 * HOUR)), bindings }
    }
}

impl<'a> From<&'a CiProvider> for TrustedIssuer<'a> {
    fn from(CiProvider { issuer, audience, ttl, bindings }: &'a CiProvider) -> Self {
        Self { url: issuer, audience, ttl: ttl.unwrap_or(Millis::new(30 * MINUTE)), bindings }
    }
}

impl SsoConfig {
    /// Returns all providers.
    pub fn issuers(&self) -> impl Iterator<Item = TrustedIssuer<'_>> {
        self.users.iter().map(TrustedIssuer::from).chain(self.ci.iter().map(TrustedIssuer::from))
    }

    /// Returns the namespaces that role bindings name, with repetitions.
    pub fn namespaces(&self) -> impl Iterator<Item = &Name> {
        self.issuers().flat_map(|issuer| issuer.bindings).flat_map(|binding| &binding.namespaces).flatten()
    }

    /// Returns the IDs of all role bindings. An ID changes with the binding, its issuer or its audience.
    pub fn binding_ids(&self) -> BTreeSet<Revision> {
        self.issuers().flat_map(|issuer| issuer.bindings.iter().map(move |binding| issuer.id_of(binding))).collect()
    }

    /// Checks the configuration without contacting a provider.
    ///
    /// # Errors
    /// Returns the first error found.
    pub fn validate(&self) -> Result<(), InvalidSsoConfig> {
        let mut seen = BTreeSet::new();
        for issuer in self.issuers() {
            let invalid = |reason| InvalidSsoConfig { issuer: issuer.url.to_owned(), reason };
            issuer.validate().map_err(invalid)?;
            if !seen.insert((issuer.url, issuer.audience)) {
                return Err(invalid(InvalidIssuer::Duplicate(issuer.audience.to_owned())));
            }
        }
        Ok(())
    }
}

/// An error from validating an [`SsoConfig`].
#[derive(Debug, thiserror::Error)]
#[error("issuer {issuer:?}: {reason}")]
pub struct InvalidSsoConfig {
    issuer: String,
    reason: InvalidIssuer,
}

#[derive(Debug, thiserror::Error)]
enum InvalidIssuer {
    #[error("expected a URL like \"https://login.example.org\"")]
    Url,
    #[error("the client ID or audience is empty")]
    EmptyAudience,
    #[error("listed twice with the audience {0:?}")]
    Duplicate(String),
    #[error("invalid ttl {0}: must be between 1s and 7d")]
    Ttl(Millis),
    #[error("binding {0}: {1}")]
    Binding(usize, InvalidBinding),
}

#[derive(Debug, thiserror::Error)]
enum InvalidBinding {
    #[error("every identity of the provider can match it; require a claim such as groups, email, sub or repository")]
    MatchesEveryone,
    #[error("a claim value must be non-empty and contain at most one *")]
    Pattern,
    #[error("namespaces is empty; omit it for the whole cluster")]
    EmptyNamespaces,
    #[error("an admin cannot be limited to namespaces")]
    ScopedAdmin,
}

impl TrustedIssuer<'_> {
    /// Returns the permissions of an identity with these verified claims, and the IDs of the bindings that grant them.
    ///
    /// The role is `role`, or else the highest one of the matching bindings. The namespaces are those in which the identity has at
    /// least that role. Returns `None` if there are none.
    pub fn permissions(&self, claims: &Value, role: Option<Role>) -> Option<(GrantedRole, BTreeSet<Revision>)> {
        let mut bindings: Vec<_> = self.bindings.iter().filter(|binding| binding.matches(claims)).collect();
        let role = role.or_else(|| bindings.iter().map(|binding| binding.role).max())?;
        bindings.retain(|binding| binding.role >= role);
        if bindings.is_empty() {
            return None;
        }
        if let Some(cluster_wide) = bindings.iter().find(|binding| binding.namespaces.is_none()) {
            bindings = vec![cluster_wide];
        }
        let namespaces = bindings.iter().flat_map(|binding| &binding.namespaces).flatten().cloned().collect();
        Some((GrantedRole { role, namespaces }, bindings.iter().map(|binding| self.id_of(binding)).collect()))
    }

    /// Returns the claims that role bindings test, each with its value in `claims`.
    pub fn tested_claims<'c>(&self, claims: &'c Value) -> BTreeMap<&str, Option<&'c Value>> {
        let names = self.bindings.iter().flat_map(|binding| binding.claims.keys());
        names.map(|name| (name.as_str(), claim(claims, name))).collect()
    }

    fn id_of(&self, binding: &RoleBinding) -> Revision {
        Revision::of(&(self.url, self.audience, binding))
    }

    fn validate(&self) -> Result<(), InvalidIssuer> {
        if !is_secure_url(self.url) || self.url.contains(['?', '#', '@']) {
            return Err(InvalidIssuer::Url);
        }
        if self.audience.is_empty() {
            return Err(InvalidIssuer::EmptyAudience);
        }
        if !(Millis::new(1_000)..=Millis::new(7 * 24 * HOUR)).contains(&self.ttl) {
            return Err(InvalidIssuer::Ttl(self.ttl));
        }
        for (number, binding) in (1..).zip(self.bindings) {
            binding.validate().map_err(|error| InvalidIssuer::Binding(number, error))?;
        }
        Ok(())
    }
}

impl RoleBinding {
    fn matches(&self, claims: &Value) -> bool {
        self.claims.iter().all(|(name, pattern)| match claim(claims, name) {
            Some(Value::String(email)) if is_email(name) => {
                matches(&pattern.to_ascii_lowercase(), &email.to_ascii_lowercase().into())
            }
            Some(value) => matches(pattern, value),
            None => false,
        })
    }

    fn validate(&self) -> Result<(), InvalidBinding> {
        let is_open = |(name, pattern): (&String, &String)| {
            pattern == "*" || NON_IDENTIFYING_CLAIMS.contains(&name.trim_start_matches('/'))
        };
        if self.claims.iter().all(is_open) {
            return Err(InvalidBinding::MatchesEveryone);
        }
        if self.claims.values().any(|pattern| pattern.is_empty() || pattern.matches('*').count() > 1) {
            return Err(InvalidBinding::Pattern);
        }
        match &self.namespaces {
            Some(namespaces) if namespaces.is_empty() => Err(InvalidBinding::EmptyNamespaces),
            Some(_) if self.role == Role::Admin => Err(InvalidBinding::ScopedAdmin),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for GrantedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespaces.is_empty() {
            return write!(f, "{} of the cluster", self.role);
        }
        let namespaces: Vec<&str> = self.namespaces.iter().map(Name::as_str).collect();
        write!(f, "{} of {}", self.role, namespaces.join(", "))
    }
}

fn is_email(name: &str) -> bool {
    matches!(name, "email" | "/email")
}

fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    // Many providers let users enter any address.
    if is_email(name) && claims["email_verified"] != true {
        return None;
    }
    if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) }
}

fn matches(pattern: &str, value: &Value) -> bool {
    match value {
        Value::String(text) => match pattern.split_once('*') {
            Some((prefix, suffix)) => text.strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix)),
            None => text == pattern,
        },
        Value::Bool(_) | Value::Number(_) => matches(pattern, &value.to_string().into()),
        Value::Array(items) => items.iter().any(|item| matches(pattern, item)),
        Value::Null | Value::Object(_) => false,
    }
}

/// Returns true if `url` uses TLS. Loopback is no exception, since a tenant's program may listen there.
pub fn is_secure_url(url: &str) -> bool {
    url.starts_with("https://") && url.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn config(bindings: &Value) -> Result<SsoConfig, String> {
        let config = json!({"users": {"issuer": "https://login", "client_id": "ice", "bindings": bindings}});
        let config: SsoConfig = serde_json::from_value(config).map_err(|error| error.to_string())?;
        config.validate().map(|()| config).map_err(|error| error.to_string())
    }

    #[test]
    fn a_role_applies_only_in_the_namespaces_of_its_bindings() {
        let config = config(&json!([
            {"claims": {"email": "*@example.org"}, "role": "viewer"},
            {"claims": {"groups": "shop"}, "role": "deployer", "namespaces": ["shop"]},
            {"claims": {"groups": "blog"}, "role": "deployer", "namespaces": ["blog"]},
            {"claims": {"/realm/roles": "ops", "mfa": "true"}, "role": "admin"},
        ]))
        .unwrap();
        let anna = json!({"email": "Anna@Example.org", "email_verified": true, "groups": ["shop"]});
        for (claims, role, expected) in [
            (anna.clone(), None, Some("deployer of shop")),
            (anna.clone(), Some(Role::Viewer), Some("viewer of the cluster")),
            (anna, Some(Role::Admin), None),
            (json!({"groups": ["shop", "blog"]}), None, Some("deployer of blog, shop")),
            (json!({"groups": "shop"}), Some(Role::Viewer), Some("viewer of shop")),
            (json!({"realm": {"roles": ["ops"]}, "mfa": true}), None, Some("admin of the cluster")),
            (json!({"realm": {"roles": ["ops"]}}), None, None),
            (json!({"groups": ["shop2", "*"]}), None, None),
            (json!({"email": "anna@example.org"}), None, None),
            (json!({"email": "anna@example.org@evil.example", "email_verified": true}), None, None),
            (json!({}), Some(Role::Viewer), None),
        ] {
            let permissions = config.issuers().next().unwrap().permissions(&claims, role);
            assert_eq!(permissions.map(|(permissions, _)| permissions.to_string()).as_deref(), expected, "{claims}");
        }
    }

    #[test]
    fn a_slip_in_a_binding_does_not_widen_it() {
        for (binding, error) in [
            (json!({"claims": {}, "role": "viewer"}), "every identity"),
            (json!({"claims": {"sub": "*", "ref": "main"}, "role": "viewer"}), "every identity"),
            (json!({"claims": {"sub": "**"}, "role": "viewer"}), "at most one"),
            (json!({"claims": {"sub": "a"}, "role": "deployer", "namespaces": []}), "is empty"),
            (json!({"claims": {"sub": "a"}, "role": "deployer", "namespaces": null}), "null"),
            (json!({"claims": {"sub": "a"}, "role": "deployer", "namespace": ["a"]}), "unknown field"),
            (json!({"claims": {"sub": "a"}, "role": "admin", "namespaces": ["a"]}), "cannot be limited"),
        ] {
            let message = config(&json!([binding])).unwrap_err();
            assert!(message.contains(error), "{message}");
        }
    }
}
