use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{InvalidName, Name};

/// The name of a team's repository: `shop`, or `shop/blog` for a further one. The first part is the team's namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RepositoryName {
    /// The team's namespace.
    pub team: Name,
    /// The repository's name within the team.
    pub name: Option<Name>,
}

/// The name of a team's stack: a repository name, followed by `@staging` for a branch other than `main`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StackName {
    /// The repository, which need not exist.
    pub repository: RepositoryName,
    /// The branch; `None` for production.
    pub branch: Option<Name>,
}

impl StackName {
    /// Returns the team's namespace.
    pub const fn team(&self) -> &Name {
        &self.repository.team
    }

    /// Returns the namespace of its services: `shop` for production, `shop-staging` for the branch `staging`.
    ///
    /// # Errors
    /// Fails if that name would be too long.
    pub fn namespace(&self) -> Result<Name, InvalidName> {
        match &self.branch {
            None => Ok(self.team().clone()),
            Some(branch) => Name::new(&format!("{}-{branch}", self.team())),
        }
    }

    /// Returns true if it may declare something in `namespace`. The machines of a flake's branches share their team's.
    pub fn may_use(&self, namespace: &str) -> bool {
        *self.team() == namespace || self.namespace().is_ok_and(|own| own == namespace)
    }

    /// Describes a stack for messages; `None` is the fleet's.
    pub fn describe(stack: Option<&Self>) -> String {
        stack.map_or_else(|| "the fleet's stack".into(), |name| format!("the stack {name}"))
    }
}

/// Splits `text` into a name, and another one after `separator` if that is there.
fn split(text: &str, separator: char) -> Result<(&str, Option<Name>), InvalidName> {
    match text.split_once(separator) {
        Some((first, second)) => Ok((first, Some(Name::new(second)?))),
        None => Ok((text, None)),
    }
}

impl FromStr for RepositoryName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let (team, name) = split(text, '/')?;
        Ok(Self { team: Name::new(team)?, name })
    }
}

impl FromStr for StackName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let (repository, branch) = split(text, '@')?;
        Ok(Self { repository: repository.parse()?, branch })
    }
}

impl fmt::Display for RepositoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.team)?;
        self.name.iter().try_for_each(|name| write!(f, "/{name}"))
    }
}

impl fmt::Display for StackName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.repository)?;
        self.branch.iter().try_for_each(|branch| write!(f, "@{branch}"))
    }
}

/// Implements serialization as a JSON string.
macro_rules! as_text {
    ($type:ident, $description:literal) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Cow::<'de, str>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }

        impl schemars::JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({ "type": "string", "description": $description })
            }
        }
    };
}

as_text!(RepositoryName, "A team's namespace, and optionally '/' and a name: shop, shop/blog.");
as_text!(StackName, "A repository's name, and optionally '@' and a branch: shop, shop/blog@staging.");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_branch_has_a_namespace_of_its_own() {
        for (text, namespace) in [("shop", "shop"), ("shop/blog", "shop"), ("shop/blog@staging", "shop-staging")] {
            let name: StackName = text.parse().unwrap();
            assert_eq!((name.to_string().as_str(), name.namespace().unwrap().as_str()), (text, namespace));
            assert!(name.may_use("shop") && !name.may_use("shop-other"));
        }
        for bad in ["", "@a", "a@", "a/b/c", "../a", "a@b@c", "-a", "a@b/c"] {
            assert!(bad.parse::<StackName>().is_err(), "{bad}");
        }
    }
}
