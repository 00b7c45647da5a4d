use std::borrow::{Borrow, Cow};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{DOMAIN, InvalidName, Name};

/// The full name of a service or job: its namespace, if it has one, and its name in it. Written `shop/web`, or `web`
/// without a namespace. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceName(Arc<str>);

impl ServiceName {
    /// Creates the name of the service or job `name` of `namespace`.
    pub fn new(namespace: Option<&Name>, name: &Name) -> Self {
        match namespace {
            Some(namespace) => Self(format!("{namespace}/{name}").into()),
            None => Self(name.as_str().into()),
        }
    }

    /// Returns the text: `shop/web`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the namespace, if there is one.
    pub fn namespace(&self) -> Option<&str> {
        self.0.split_once('/').map(|(namespace, _)| namespace)
    }

    /// Returns the name without the namespace.
    pub fn name(&self) -> &str {
        self.0.rsplit_once('/').map_or(&self.0, |(_, name)| name)
    }

    /// Returns the same name in another namespace, or in none.
    pub fn in_namespace(&self, namespace: Option<&Name>) -> Self {
        match namespace {
            Some(namespace) => Self(format!("{namespace}/{}", self.name()).into()),
            None => Self(self.name().into()),
        }
    }

    /// Returns the name for files, cgroups, units and URLs, where `/` has a meaning: `shop.web`. Names contain no dots, so no
    /// two services have the same one.
    pub fn file_name(&self) -> String {
        self.0.replace('/', ".")
    }

    /// Reads what [`Self::file_name`] returns.
    ///
    /// # Errors
    /// The text is not the name of a service.
    pub fn from_file_name(text: &str) -> Result<Self, InvalidName> {
        if text.contains('/') { Name::new(text).map(Self::from) } else { text.replacen('.', "/", 1).parse() }
    }

    /// Returns the name in DNS: `web.prod.icefield` in the cluster `prod`, `web.shop.prod.icefield` in its namespace `shop`.
    pub fn host_name(&self, cluster: &str) -> String {
        match self.namespace() {
            Some(namespace) => format!("{}.{namespace}.{cluster}.{DOMAIN}", self.name()),
            None => format!("{}.{cluster}.{DOMAIN}", self.name()),
        }
    }

    /// Returns the name in the form used in environment variables: `BANK_ORDER_LOG` for `bank/order-log`.
    pub(crate) fn to_env_name(&self) -> String {
        self.0.to_ascii_uppercase().replace(['-', '/'], "_")
    }
}

impl FromStr for ServiceName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        if let Some((namespace, name)) = text.split_once('/') {
            Name::new(namespace)?;
            Name::new(name)?;
        } else {
            Name::new(text)?;
        }
        Ok(Self(text.into()))
    }
}

impl From<Name> for ServiceName {
    fn from(name: Name) -> Self {
        Self::new(None, &name)
    }
}

impl From<&Name> for ServiceName {
    fn from(name: &Name) -> Self {
        Self::new(None, name)
    }
}

impl Borrow<str> for ServiceName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for ServiceName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl PartialEq<str> for ServiceName {
    fn eq(&self, other: &str) -> bool {
        &*self.0 == other
    }
}

impl PartialEq<&str> for ServiceName {
    fn eq(&self, other: &&str) -> bool {
        &*self.0 == *other
    }
}

impl Serialize for ServiceName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for ServiceName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl schemars::JsonSchema for ServiceName {
    fn schema_name() -> Cow<'static, str> {
        "ServiceName".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A service or job: its name, with its namespace and a slash before it if it has one (\"shop/web\").",
            "pattern": "^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?/)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips() {
        for (text, namespace, name, file) in
            [("web", None, "web", "web"), ("shop/order-log", Some("shop"), "order-log", "shop.order-log")]
        {
            let parsed: ServiceName = text.parse().unwrap();
            assert_eq!((parsed.namespace(), parsed.name(), parsed.file_name().as_str()), (namespace, name, file));
            let json = serde_json::to_string(&parsed).unwrap();
            assert_eq!(json, format!("{text:?}"));
            assert_eq!(serde_json::from_str::<ServiceName>(&json).unwrap(), parsed);
            assert_eq!(ServiceName::from_file_name(file), Ok(parsed));
        }
        for bad in ["", "/", "a/", "/a", "a/b/c", "A/b", "a.b"] {
            assert!(bad.parse::<ServiceName>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn changes_its_namespace() {
        let shop = Name::new("shop").unwrap();
        let web = Name::new("web").unwrap();
        let plain = ServiceName::from(web);
        assert_eq!(plain.in_namespace(Some(&shop)), "shop/web");
        assert_eq!(plain.in_namespace(Some(&shop)).in_namespace(None), plain);
    }
}
