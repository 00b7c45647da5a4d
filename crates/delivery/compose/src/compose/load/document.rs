//! Parses one Compose file, with its `!reset` and `!override` tags.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Tagged;

use crate::compose::MAX_FILE_SIZE;
use crate::yaml::{SyntaxError, Yaml, options};

/// A YAML document, or a value in one.
#[derive(Default)]
pub(super) struct Document {
    /// The content, without the values that are tagged `!reset`.
    pub(super) tree: Yaml,
    /// The paths of the keys that are tagged `!reset` or `!override`. Both discard the value that the key had before.
    pub(super) discarded: Vec<Vec<String>>,
}

impl Document {
    pub(super) fn parse_all(text: &str) -> Result<Vec<Self>, SyntaxError> {
        Ok(serde_saphyr::from_multiple_with_options(text, options(100_000))?)
    }

    /// Removes the discarded keys from `base`, which is the earlier value at the path `prefix`.
    pub(super) fn discard_from(&self, base: &mut Yaml, prefix: &[String]) {
        for path in self.discarded.iter().filter_map(|path| path.strip_prefix(prefix)) {
            if let Some((key, parents)) = path.split_last()
                && let Some(parent) = parents.iter().try_fold(&mut *base, |tree, key| tree.get_mut(key))
            {
                parent.remove(key);
            }
        }
    }
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DocumentVisitor)
    }
}

struct DocumentVisitor;

macro_rules! visit_as_text {
    ($($method:ident: $kind:ty),*) => {$(
        fn $method<E>(self, value: $kind) -> Result<Document, E> {
            Ok(Document { tree: Yaml::Text(value.to_string()), discarded: Vec::new() })
        }
    )*};
}

impl<'de> Visitor<'de> for DocumentVisitor {
    type Value = Document;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string, a number, a list or a map")
    }

    visit_as_text!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128);
    visit_as_text!(visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Document, E> {
        Ok(Document::default())
    }

    fn visit_none<E>(self) -> Result<Document, E> {
        Ok(Document::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Document, A::Error> {
        let mut items = Vec::new();
        while let Some(Tagged(item, tag)) = access.next_element::<Tagged<Document>>()? {
            if tag.as_deref() != Some("!reset") {
                items.push(item.tree);
            }
        }
        Ok(Document { tree: Yaml::List(items), discarded: Vec::new() })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Document, A::Error> {
        let mut entries = Vec::new();
        let mut discarded = Vec::new();
        while let Some((key, Tagged(value, tag))) = access.next_entry::<String, Tagged<Document>>()? {
            if matches!(tag.as_deref(), Some("!reset" | "!override")) {
                discarded.push(vec![key.clone()]);
            }
            // Each path copies the key.
            if key.len() * value.discarded.len() > MAX_FILE_SIZE {
                return Err(serde::de::Error::custom("too many !reset and !override tags"));
            }
            for mut path in value.discarded {
                path.insert(0, key.clone());
                discarded.push(path);
            }
            if tag.as_deref() != Some("!reset") {
                entries.push((key, value.tree));
            }
        }
        Ok(Document { tree: Yaml::Map(entries), discarded })
    }
}
