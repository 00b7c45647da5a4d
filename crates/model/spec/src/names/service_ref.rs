use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{InvalidName, Name, ServiceName};

/// A reference to a service, as written in a spec: `web`, or `shop/web` for another namespace.
///
/// The meaning of `web` depends on the namespace of the declaration. [`ServiceIndex::find`] returns it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ServiceRef(ServiceName);

impl ServiceRef {
    /// Returns the reference as it is written.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns the name for files: `bank.db` for `bank/db`.
    pub fn file_name(&self) -> String {
        self.0.file_name()
    }

    /// Returns the form used in environment variables: `BANK_DB` for `bank/db`.
    pub(crate) fn to_env_name(&self) -> String {
        self.0.to_env_name()
    }

    /// Returns the reference as a full name, without resolving it against a namespace.
    pub fn literal(&self) -> &ServiceName {
        &self.0
    }
}

impl FromStr for ServiceRef {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        text.parse().map(Self)
    }
}

impl From<Name> for ServiceRef {
    fn from(name: Name) -> Self {
        Self(name.into())
    }
}

impl From<ServiceName> for ServiceRef {
    fn from(name: ServiceName) -> Self {
        Self(name)
    }
}

impl fmt::Display for ServiceRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for ServiceRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// An error for an unknown or ambiguous service reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotFound {
    /// No service has the name.
    #[error("not found")]
    Unknown,
    /// Several other namespaces have a service of this name.
    #[error("exists in several namespaces: {}", self.candidates())]
    Ambiguous(Vec<ServiceName>),
}

impl NotFound {
    /// Formats the candidate services as a list.
    pub fn candidates(&self) -> String {
        match self {
            Self::Unknown => String::new(),
            Self::Ambiguous(names) => names.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(", "),
        }
    }
}

/// The names of services or jobs, in which references can be looked up.
#[derive(Debug, Clone, Default)]
pub struct ServiceIndex<'a> {
    /// The full names, by their part without the namespace.
    by_name: BTreeMap<&'a str, Vec<&'a ServiceName>>,
}

impl<'a> ServiceIndex<'a> {
    /// Creates an index of `names`.
    pub fn of(names: impl IntoIterator<Item = &'a ServiceName>) -> Self {
        let mut index = Self::default();
        for name in names {
            index.by_name.entry(name.name()).or_default().push(name);
        }
        index
    }

    /// Resolves `written` from within `namespace`. A qualified name matches exactly. A short name matches the same namespace first, then
    /// services without a namespace. From outside any namespace, it also matches a name that is unique cluster-wide. A tenant's short name
    /// never resolves to another tenant, who could otherwise hijack it or make it ambiguous.
    ///
    /// # Errors
    /// There is none, or several other namespaces have one.
    pub fn find(&self, written: &ServiceRef, namespace: Option<&str>) -> Result<&'a ServiceName, NotFound> {
        let candidates = self.by_name.get(written.0.name()).map_or(&[][..], Vec::as_slice);
        let of = |expected: Option<&str>| candidates.iter().copied().find(|name| name.namespace() == expected);
        if let Some(expected) = written.0.namespace() {
            return of(Some(expected)).ok_or(NotFound::Unknown);
        }
        if let Some(nearest) = namespace.and_then(|own| of(Some(own))).or_else(|| of(None)) {
            return Ok(nearest);
        }
        match *candidates {
            _ if namespace.is_some() => Err(NotFound::Unknown),
            [] => Err(NotFound::Unknown),
            [only] => Ok(only),
            _ => Err(NotFound::Ambiguous(candidates.iter().copied().cloned().collect())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_service_of_a_name_is_meant() {
        let names: Vec<ServiceName> =
            ["bank/db", "bank/vault", "db", "shop/api", "shop/db", "bank/api"].map(|name| name.parse().unwrap()).into();
        let index = ServiceIndex::of(&names);
        let find = |written: &str, from| index.find(&written.parse().unwrap(), from).map(ServiceName::as_str);
        assert_eq!(find("db", Some("shop")), Ok("shop/db"));
        assert_eq!(find("db", Some("other")), Ok("db"));
        assert_eq!(find("db", None), Ok("db"));
        assert_eq!(find("bank/db", Some("shop")), Ok("bank/db"));
        assert_eq!(find("vault", Some("shop")), Err(NotFound::Unknown));
        assert_eq!(find("vault", None), Ok("bank/vault"), "the only one");
        assert_eq!(find("other/vault", None), Err(NotFound::Unknown));
        assert_eq!(find("web", None), Err(NotFound::Unknown));
        let several = find("api", None).unwrap_err();
        assert_eq!(several.to_string(), "exists in several namespaces: shop/api, bank/api");
    }
}
