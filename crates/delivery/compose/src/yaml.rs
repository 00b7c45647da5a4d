//! A YAML tree that keeps the order of keys. Keys are removed as they are read, so the rest can be reported.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::starlark::one_line;

/// A YAML value. Numbers and booleans are kept as strings.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Yaml {
    /// A null or missing value.
    #[default]
    Null,
    /// A scalar.
    Text(String),
    /// A sequence.
    List(Vec<Yaml>),
    /// A mapping, in the order of the document.
    Map(Vec<(String, Yaml)>),
}

/// A YAML syntax error, or an exceeded parser budget.
#[derive(Debug)]
pub struct SyntaxError(pub String);

impl From<serde_saphyr::Error> for SyntaxError {
    fn from(error: serde_saphyr::Error) -> Self {
        Self(one_line(&error.to_string()))
    }
}

pub(crate) fn options(nodes: usize) -> serde_saphyr::Options {
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: 64,
            max_nodes: nodes,
            max_events: 4 * nodes,
            max_documents: nodes / 100,
            max_total_scalar_bytes: 80 * nodes,
            enforce_alias_anchor_ratio: false,
        },
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        with_snippet: false,
    }
}

impl Yaml {
    /// Parses a document, and resolves its aliases and merge keys within a budget.
    pub fn parse(text: &str) -> Result<Self, SyntaxError> {
        Ok(serde_saphyr::from_str_with_options(text, options(50_000))?)
    }

    /// Like [`Self::parse`], for a multi-document stream.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, SyntaxError> {
        Ok(serde_saphyr::from_multiple_with_options(text, options((50_000 + text.len()).min(2_000_000)))?)
    }

    /// Returns the value at a path like `spec.replicas`; `Null` if there is none.
    pub fn at(&self, path: &str) -> &Self {
        path.split('.').try_fold(self, Self::get).unwrap_or(&Self::Null)
    }

    /// Returns the text of a scalar; empty for any other value.
    pub fn as_text(&self) -> &str {
        if let Self::Text(text) = self { text } else { "" }
    }

    /// Returns the items of a list; none for any other value.
    pub fn as_list(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { &[] }
    }

    /// Returns the entries of a map; none for any other value.
    pub fn as_map(&self) -> &[(String, Self)] {
        if let Self::Map(entries) = self { entries } else { &[] }
    }

    /// Removes and returns the value at a path like `deploy.replicas`; `Null` if there is none.
    pub fn take(&mut self, path: &str) -> Self {
        let Self::Map(entries) = self else { return Self::Null };
        let (key, rest) = path.split_once('.').unwrap_or((path, ""));
        match entries.iter().position(|(name, _)| name == key) {
            Some(index) if rest.is_empty() => entries.remove(index).1,
            Some(index) => entries[index].1.take(rest),
            None => Self::Null,
        }
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Returns the items of a list. Any other value is a list of one.
    pub fn items(self) -> Vec<Self> {
        match self {
            Self::Null => Vec::new(),
            Self::List(items) => items,
            other => vec![other],
        }
    }

    /// Returns the entries of a map; none for any other value.
    pub(crate) fn entries(self) -> Vec<(String, Self)> {
        if let Self::Map(entries) = self { entries } else { Vec::new() }
    }

    pub(crate) fn entries_mut(&mut self) -> &mut [(String, Self)] {
        if let Self::Map(entries) = self { entries } else { &mut [] }
    }

    pub(crate) fn items_mut(&mut self) -> &mut [Self] {
        if let Self::List(items) = self { items } else { &mut [] }
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.entries_mut().iter_mut().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Sets a key of a map. Any other value is left alone.
    pub(crate) fn insert(&mut self, key: &str, value: Self) {
        self.remove(key);
        if let Self::Map(entries) = self {
            entries.push((key.to_owned(), value));
        }
    }

    /// Removes a key, which unlike a path may contain dots.
    pub(crate) fn remove(&mut self, key: &str) {
        if let Self::Map(entries) = self {
            entries.retain(|(name, _)| name != key);
        }
    }
}

impl From<&str> for Yaml {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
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
        formatter.write_str("a string, a number, a list or a map")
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
