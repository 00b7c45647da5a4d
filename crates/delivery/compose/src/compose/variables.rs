//! Compose's interpolation of `${NAME:-default}`.
//!
//! Each reference is replaced by the variable's index between two NUL characters. Such a marked string later becomes an expression with
//! `var()`, or plain text where the conversion needs the value.

use std::collections::BTreeMap;

use super::ComposeError;
use crate::starlark::{one_line, quote};
use crate::yaml::Yaml;

/// The expansion budget of a conversion, in bytes. Every variable use and file read counts against it.
const MAX_BYTES: usize = 8 << 20;
const MAX_VARIABLES: usize = 1_000;
const MAX_DEFAULT_DEPTH: usize = 8;

struct ComposeVariable {
    name: String,
    /// The Starlark identifier. It is capitalized, so it cannot shadow a function.
    identifier: String,
    /// The value from `.env`, or the default. `None` if one must be given.
    value: Option<String>,
    is_declared: bool,
    is_fixed: bool,
}

/// The variables that a Compose file refers to.
#[derive(Default)]
pub(crate) struct ComposeVariables {
    dotenv: BTreeMap<String, String>,
    all: Vec<ComposeVariable>,
    spent_bytes: usize,
}

impl ComposeVariables {
    /// Loads a `.env` file. Values may refer to earlier ones.
    pub(crate) fn load(&mut self, dotenv: &str) -> Result<(), ComposeError> {
        for (name, value) in assignments(dotenv) {
            let marked = self.insert_placeholders(&value, 0)?;
            let value = self.current(&marked);
            self.all.clear();
            self.dotenv.insert(name, value);
        }
        Ok(())
    }

    /// Charges `bytes` against the expansion budget.
    pub(crate) fn charge_budget(&mut self, bytes: usize) -> Result<(), ComposeError> {
        self.spent_bytes = self.spent_bytes.saturating_add(bytes);
        if self.spent_bytes > MAX_BYTES { Err(ComposeError::TooLarge) } else { Ok(()) }
    }

    /// Replaces variable references with placeholders throughout a YAML tree.
    pub(crate) fn insert_tree_placeholders(&mut self, tree: &mut Yaml) -> Result<(), ComposeError> {
        match tree {
            Yaml::Null => Ok(()),
            Yaml::Text(text) => self.insert_placeholders(text, 0).map(|marked| *text = marked),
            Yaml::List(items) => items.iter_mut().try_for_each(|item| self.insert_tree_placeholders(item)),
            Yaml::Map(entries) => entries.iter_mut().try_for_each(|(key, value)| {
                *key = key.replace('\0', " ");
                self.insert_tree_placeholders(value)
            }),
        }
    }

    /// Replaces variable references with placeholders. `depth` is the nesting depth of default values.
    pub(crate) fn insert_placeholders(&mut self, text: &str, depth: usize) -> Result<String, ComposeError> {
        let malformed = || ComposeError::Interpolation(one_line(text));
        if text.contains('\0') || depth > MAX_DEFAULT_DEPTH {
            return Err(malformed());
        }
        self.charge_budget(text.len())?;
        let mut marked = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            marked.push_str(before);
            let length = name_length(after);
            if let Some(inner) = after.strip_prefix('{') {
                if name_length(inner) == 0 {
                    return Err(malformed());
                }
                let end = closing_brace(inner).ok_or_else(malformed)?;
                marked += &self.reference(&inner[..end], depth)?;
                rest = &inner[end + 1..];
            } else if length > 0 {
                marked += &self.reference(&after[..length], depth)?;
                rest = &after[length..];
            } else {
                marked.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        Ok(marked + rest)
    }

    /// Converts one reference, given without `${` and `}`, to a placeholder.
    fn reference(&mut self, reference: &str, depth: usize) -> Result<String, ComposeError> {
        let (name, modifier) = reference.split_at(name_length(reference));
        let given = self.dotenv.get(name).filter(|value| !(value.is_empty() && modifier.starts_with(':'))).cloned();
        let value = match modifier.trim_start_matches(':').split_at_checked(1) {
            None if modifier.is_empty() => Some(given.unwrap_or_default()),
            Some(("-" | "?", _)) if given.is_some() => given,
            Some(("-", default)) => {
                Some(self.insert_placeholders(default, depth + 1).map(|marked| self.current(&marked))?)
            }
            Some(("?", _)) => None,
            Some(("+", other)) if given.is_some() => return self.insert_placeholders(other, depth + 1),
            Some(("+", _)) => return Ok(String::new()),
            _ => return Err(ComposeError::Interpolation(one_line(reference))),
        };
        self.charge_budget(name.len() + value.as_ref().map_or(0, String::len))?;
        let known = self.all.iter().position(|variable| variable.name == name && variable.value == value);
        let index = known.unwrap_or(self.all.len());
        if index == MAX_VARIABLES {
            return Err(ComposeError::TooLarge);
        }
        if known.is_none() {
            let mut identifier = if name.starts_with('_') { format!("V{name}") } else { name.to_ascii_uppercase() };
            if self.all.iter().any(|variable| variable.identifier == identifier) {
                identifier = format!("{identifier}_v{index}");
            }
            let name = name.to_owned();
            self.all.push(ComposeVariable { name, identifier, value, is_declared: false, is_fixed: false });
        }
        Ok(format!("\0{index}\0"))
    }

    /// Substitutes the current variable values for the placeholders.
    pub(crate) fn current(&self, marked: &str) -> String {
        let value = |index: usize| self.all.get(index).and_then(|variable| variable.value.as_deref());
        pieces(marked).map(|(text, index)| index.and_then(value).unwrap_or(text)).collect()
    }

    /// Like [`Self::current`], and records that `-D` has no effect on this text.
    pub(crate) fn inline_values(&mut self, marked: &str) -> String {
        for index in pieces(marked).filter_map(|(_, index)| index) {
            self.all.get_mut(index).into_iter().for_each(|variable| variable.is_fixed = true);
        }
        self.current(marked)
    }

    /// True if every placeholder expands to a single shell word.
    pub(crate) fn expands_to_single_words(&self, marked: &str) -> bool {
        let is_word = |value: &String| !value.is_empty() && !value.contains([' ', '\t', '\n', '"', '\'', '\\']);
        pieces(marked).filter_map(|(_, index)| self.all.get(index?)).all(|one| one.value.as_ref().is_none_or(is_word))
    }

    /// Converts a marked string to a Starlark expression. `dollar` is the escape for a literal `$` in that context.
    pub(crate) fn expression(&mut self, marked: &str, dollar: &str) -> String {
        let mut terms = Vec::new();
        for (text, index) in pieces(marked) {
            if let Some(variable) = index.and_then(|index| self.all.get_mut(index)) {
                variable.is_declared = true;
                let escapes = dollar != "$" && variable.value.as_ref().is_none_or(|value| value.contains('$'));
                terms.push(variable.identifier.clone() + if escapes { r#".replace("$", "$$")"# } else { "" });
            } else if !text.is_empty() {
                terms.push(quote(&text.replace('$', dollar)));
            }
        }
        if terms.is_empty() { quote("") } else { terms.join(" + ") }
    }

    /// Writes the `var()` lines of the variables that expressions use, and adds the notes about all variables.
    pub(crate) fn declarations(&self, notes: &mut Vec<String>) -> String {
        let mut lines = String::new();
        for ComposeVariable { name, identifier, value, is_declared, is_fixed } in &self.all {
            if *is_fixed {
                notes.push(format!("${{{name}}} is replaced by its current value in ports, paths and other settings"));
            }
            if !is_declared {
                continue;
            }
            let is_sensitive = ["PASS", "SECRET", "TOKEN", "KEY"].iter().any(|word| identifier.contains(word));
            if value.is_none() {
                notes.push(format!("{name} has no value; give one with -D {name}=VALUE"));
            } else if is_sensitive && value.as_deref() == Some("") {
                notes.push(format!("{name} is empty; give it a value with -D {name}=VALUE, or use secret()"));
            } else if is_sensitive && self.dotenv.contains_key(name) {
                notes.push(format!("{name} is copied from .env; use secret() before you share this file"));
            }
            let default = value.as_ref().map(|value| format!(", default = {}", quote(value))).unwrap_or_default();
            lines += &format!("{identifier} = var({}{default})\n", quote(name));
        }
        lines
    }
}

/// Splits a marked string into plain strings and the indexes of variables.
fn pieces(marked: &str) -> impl Iterator<Item = (&str, Option<usize>)> {
    let parts = marked.split('\0').enumerate();
    parts.map(|(position, part)| if position % 2 == 0 { (part, None) } else { ("", part.parse().ok()) })
}

/// Returns the length of the variable's name at the start of a string; 0 if there is none.
pub(crate) fn name_length(text: &str) -> usize {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return 0;
    }
    text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count()
}

fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    text.bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    })
}

/// Reads the `NAME=value` lines of an environment file. The values are ready for interpolation.
pub(crate) fn assignments(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        let start = std::mem::replace(&mut rest, next);
        let Some((name, plain)) = line.split_once('=') else {
            continue;
        };
        if line.trim_start().starts_with('#') {
            continue;
        }
        // A quoted value may go on for several lines.
        let tail = start[name.len() + 1..].trim_start_matches([' ', '\t']);
        let quoted = tail.chars().next().filter(|first| "\"'".contains(*first)).and_then(|insert_placeholders| {
            let is_end = |(at, _): &(usize, &str)| insert_placeholders == '\'' || !tail[..*at].ends_with('\\');
            Some((insert_placeholders, tail.match_indices(insert_placeholders).skip(1).find(is_end)?.0))
        });
        let value = match quoted {
            Some(('\'', end)) => tail[1..end].replace('$', "$$"),
            Some((_, end)) => tail[1..end].replace("\\n", "\n").replace("\\\"", "\""),
            None => plain.split(" #").next().unwrap_or_default().trim().to_owned(),
        };
        if let Some((_, end)) = quoted {
            rest = tail[end..].split_once('\n').map_or("", |(_, next)| next);
        }
        found.push((name.trim().trim_start_matches("export ").to_owned(), value));
    }
    found
}
