//! Resource references embedded in strings.
//!
//! A reference is wrapped in delimiters that no script uses, like `⟦aws_vpc.main.id⟧`. Ordinary Starlark string operations therefore work
//! on references, and users need not escape `${`.

use std::fmt;

use icefield_spec::{Name, SecretName, ServiceName};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const OPEN: char = '⟦';
const CLOSE: char = '⟧';

/// The type and the name of a resource or a data source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// True for a data source.
    pub is_data: bool,
    /// The type, such as `aws_vpc`.
    pub kind: String,
    /// The resource's local name.
    pub name: String,
}

impl Address {
    pub(crate) fn of_resource(kind: &str, name: impl Into<String>) -> Self {
        Self { is_data: false, kind: kind.to_owned(), name: name.into() }
    }

    /// Returns true if `text` can be a type, a name or an attribute in Terraform.
    pub fn is_identifier(text: &str) -> bool {
        text.len() <= 128
            && text.starts_with(|letter: char| letter.is_ascii_alphabetic() || letter == '_')
            && text.chars().all(is_of_identifier)
    }

    /// Returns the name of the provider: the first word of the type.
    pub(crate) fn provider(&self) -> &str {
        self.kind.split('_').next().unwrap_or_default()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}.{}", if self.is_data { "data." } else { "" }, self.kind, self.name)
    }
}

/// The target of a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// A resource or a data source.
    Resource(Address),
    /// One machine of a pool. A resource with this reference exists once for each machine.
    EachMachine(Name),
    /// The list of a pool's machines.
    AllMachines(Name),
    /// A secret on the operator's workstation.
    Secret(SecretName),
    /// The number of a service's fixed port.
    Port(ServiceName, Name),
}

/// A value that is not known while the file is evaluated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The referenced object.
    pub target: Target,
    /// The attributes and indexes after it, like `.network[0].ip`.
    pub(crate) path: String,
}

impl Reference {
    /// The machine attributes supplied by Icefield rather than by the provider.
    pub(crate) const NODE: &str = ".node";
    pub(crate) const NUMBER: &str = ".number";
    pub(crate) const USER_DATA: [&str; 2] = [".user_data", ".user_data_base64"];

    /// Refers to the whole of `target`.
    pub const fn to(target: Target) -> Self {
        Self { target, path: String::new() }
    }

    /// Refers to an attribute or an element, by a `step` like `.id`, `[0]` or `["a.b"]`. Returns `None` if that is not valid.
    pub fn then(&self, step: &str) -> Option<Self> {
        let has_parts = !matches!(self.target, Target::Secret(_) | Target::Port(..));
        (has_parts && self.path.len() + step.len() <= 512 && is_path(step))
            .then(|| Self { target: self.target.clone(), path: format!("{}{step}", self.path) })
    }

    /// Reads a string that is exactly one reference.
    pub fn parse(text: &str) -> Option<Self> {
        let inner = text.strip_prefix(OPEN)?.strip_suffix(CLOSE)?;
        let (target, path) = match inner.split_once(':').filter(|(kind, _)| Address::is_identifier(kind)) {
            Some(("secret", name)) => (Target::Secret(name.parse().ok()?), ""),
            Some(("port", rest)) => {
                let (service, port) = rest.split_once(':')?;
                (Target::Port(service.parse().ok()?, port.parse().ok()?), "")
            }
            Some(("each", rest)) => (Target::EachMachine(word(rest).0.parse().ok()?), word(rest).1),
            Some(("all", rest)) => (Target::AllMachines(word(rest).0.parse().ok()?), word(rest).1),
            Some(_) => return None,
            None => {
                let of_data = inner.strip_prefix("data.");
                let (kind, rest) = of_data.unwrap_or(inner).split_once('.')?;
                let (name, path) = word(rest);
                let address = Address { is_data: of_data.is_some(), kind: kind.into(), name: name.into() };
                (Address::is_identifier(kind) && Address::is_identifier(name))
                    .then_some((Target::Resource(address), path))?
            }
        };
        let path = path.replace('\'', "\"");
        is_path(&path).then_some(Self { target, path })
    }

    /// Returns true if it is a machine's seed.
    pub(crate) fn is_user_data(&self) -> bool {
        matches!(self.target, Target::EachMachine(_) | Target::AllMachines(_))
            && Self::USER_DATA.contains(&self.path.as_str())
    }

    /// Returns true for a machine attribute that is known before the machine is created.
    pub(crate) fn is_identity(&self) -> bool {
        self.is_user_data() || [Self::NODE, Self::NUMBER].contains(&self.path.as_str())
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Double quotes would be escaped when the text becomes a part of JSON.
        let path = self.path.replace('"', "'");
        match &self.target {
            Target::Resource(address) => write!(f, "{OPEN}{address}{path}{CLOSE}"),
            Target::EachMachine(pool) => write!(f, "{OPEN}each:{pool}{path}{CLOSE}"),
            Target::AllMachines(pool) => write!(f, "{OPEN}all:{pool}{path}{CLOSE}"),
            Target::Secret(name) => write!(f, "{OPEN}secret:{name}{CLOSE}"),
            Target::Port(service, port) => write!(f, "{OPEN}port:{service}:{port}{CLOSE}"),
        }
    }
}

fn is_of_identifier(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "_-".contains(letter)
}

/// Splits a string after its first identifier.
fn word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|letter| !is_of_identifier(letter)).unwrap_or(text.len()))
}

/// Returns true if `path` contains only attributes and indexes, which prevents expression injection.
fn is_path(mut path: &str) -> bool {
    let is_key = |key: &str| key.chars().all(|letter| is_of_identifier(letter) || "./:@ *".contains(letter));
    while !path.is_empty() {
        let (is_valid, rest) = if let Some(rest) = path.strip_prefix('.') {
            (Address::is_identifier(word(rest).0), word(rest).1)
        } else if let Some((key, rest)) = path.strip_prefix("[\"").and_then(|rest| rest.split_once("\"]")) {
            (is_key(key), rest)
        } else if let Some((index, rest)) = path.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            (!index.is_empty() && index.bytes().all(|digit| digit.is_ascii_digit()), rest)
        } else {
            (false, "")
        };
        if !is_valid {
            return false;
        }
        path = rest;
    }
    true
}

/// A literal or a reference within a string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Segment<'a> {
    Text(&'a str),
    Reference(Reference),
}

/// Splits a string into plain parts and references.
pub(crate) fn segments(text: &str) -> Vec<Segment<'_>> {
    let mut found = Vec::new();
    let mut plain_from = 0;
    let mut opened = None;
    for (at, letter) in text.char_indices() {
        if letter == OPEN {
            opened = Some(at);
        } else if letter == CLOSE
            && let Some(start) = opened.take()
            && let Some(reference) = Reference::parse(&text[start..at + CLOSE.len_utf8()])
        {
            found.extend([Segment::Text(&text[plain_from..start]), Segment::Reference(reference)]);
            plain_from = at + CLOSE.len_utf8();
        }
    }
    found.push(Segment::Text(&text[plain_from..]));
    found.retain(|piece| *piece != Segment::Text(""));
    found
}

/// Returns the references in a string.
pub(crate) fn references_in(text: &str) -> impl Iterator<Item = Reference> {
    segments(text).into_iter().filter_map(|piece| match piece {
        Segment::Reference(reference) => Some(reference),
        Segment::Text(_) => None,
    })
}

/// Returns true if a string contains a truncated or mangled reference.
pub(crate) fn has_malformed_reference(text: &str) -> bool {
    segments(text).iter().any(|piece| matches!(piece, Segment::Text(plain) if plain.contains([OPEN, CLOSE])))
}

/// Returns the first reference in a string.
pub fn find_reference(text: &str) -> Option<Reference> {
    text.contains(OPEN).then(|| references_in(text).next()).flatten()
}

/// Returns all strings in a value, with the keys of its objects.
pub(crate) fn texts(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::Object(entries) => {
            entries.iter().flat_map(|(key, value)| texts(value).into_iter().chain([key.as_str()])).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// Returns the references in a value.
pub(crate) fn references(value: &Value) -> Vec<Reference> {
    texts(value).into_iter().flat_map(references_in).collect()
}

/// Applies `change` to every string and object key in a value.
pub(crate) fn map_strings(value: &Value, change: &mut impl FnMut(&str) -> String) -> Value {
    match value {
        Value::String(text) => change(text).into(),
        Value::Array(items) => items.iter().map(|item| map_strings(item, change)).collect(),
        Value::Object(entries) => {
            entries.iter().map(|(key, value)| (change(key), map_strings(value, change))).collect()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_read_back() {
        for text in
            ["⟦a_b.c⟧", "⟦data.a_b.c.d[0]['x:y']⟧", "⟦each:web.node⟧", "⟦all:web.id⟧", "⟦secret:a⟧", "⟦port:a/b:c⟧"]
        {
            assert_eq!(Reference::parse(text).unwrap().to_string(), text);
            assert_eq!(segments(&format!("⟦ {text}⟧")).len(), 3);
        }
    }

    #[test]
    fn nothing_but_a_path_gets_into_an_expression() {
        for text in ["⟦a.b}${file(\"/etc/shadow\")⟧", "⟦a.b[\"${x}\"]⟧", "⟦a.b[x]⟧", "⟦a.b + 1⟧", "⟦a⟧", "⟦⟧", "⟧⟦"]
        {
            assert_eq!(segments(text), [Segment::Text(text)]);
        }
    }
}
