//! A YAML tree that keeps the order of keys. Keys are removed as they are read, so the rest can be reported.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::ComposeError;
use crate::starlark::one_line;

/// A YAML value. Numbers and truth values are kept as text.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Yaml {
    #[default]
    Null,
    Text(String),
    List(Vec<Yaml>),
    Map(Vec<(String, Yaml)>),
}

impl Yaml {
    /// Parses a document, and resolves its aliases and merge keys within a budget.
    pub(crate) fn parse(text: &str) -> Result<Self, ComposeError> {
        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! {
                max_depth: 24,
                max_nodes: 50_000,
                max_total_scalar_bytes: 4 << 20,
                enforce_alias_anchor_ratio: false,
            },
            strict_booleans: true,
            leading_zero_numbers_as_strings: true,
            with_snippet: false,
        };
        serde_saphyr::from_str_with_options(text, options)
            .map_err(|error| ComposeError::Syntax(one_line(&error.to_string())))
    }

    /// Removes and returns the value at a path like `deploy.replicas`; `Null` if there is none.
    pub(crate) fn take(&mut self, path: &str) -> Self {
        let Self::Map(entries) = self else { return Self::Null };
        let (key, rest) = path.split_once('.').unwrap_or((path, ""));
        match entries.iter().position(|(name, _)| name == key) {
            Some(index) if rest.is_empty() => entries.remove(index).1,
            Some(index) => entries[index].1.take(rest),
            None => Self::Null,
        }
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Returns the items of a list. Any other value is a list of one.
    pub(crate) fn items(self) -> Vec<Self> {
        match self {
            Self::Null => Vec::new(),
            Self::List(items) => items,
            other => vec![other],
        }
    }

    /// Returns the paths of the keys that nobody has taken, without extensions (`x-…`).
    pub(crate) fn unread(&self, path: &str) -> Vec<String> {
        match self {
            Self::Null => Vec::new(),
            Self::Map(entries) if path.is_empty() || path.starts_with("deploy") => {
                let separator = if path.is_empty() { "" } else { "." };
                let known = entries.iter().filter(|(key, _)| !key.starts_with("x-"));
                known.flat_map(|(key, value)| value.unread(&one_line(&format!("{path}{separator}{key}")))).collect()
            }
            _ => vec![path.to_owned()],
        }
    }
}

impl<'de> Deserialize<'de> for Yaml {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlVisitor)
    }
}

struct YamlVisitor;

macro_rules! visit_as_text {
    ($($method:ident: $kind:ty),*) => {$(
        fn $method<E>(self, value: $kind) -> Result<Yaml, E> {
            Ok(Yaml::Text(value.to_string()))
        }
    )*};
}

impl<'de> Visitor<'de> for YamlVisitor {
    type Value = Yaml;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a text, a number, a list or a map")
    }

    visit_as_text!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_none<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Yaml, A::Error> {
        std::iter::from_fn(|| access.next_element().transpose()).collect::<Result<_, _>>().map(Yaml::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Yaml, A::Error> {
        std::iter::from_fn(|| access.next_entry().transpose()).collect::<Result<_, _>>().map(Yaml::Map)
    }
}
