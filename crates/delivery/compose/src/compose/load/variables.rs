//! Interpolation of `${NAME:-default}`, and environment files.

use std::collections::{BTreeMap, BTreeSet};

use super::Budget;
use crate::compose::ComposeError;
use crate::compose::secrets::{SecretScope, reference as secret_reference};
use crate::starlark::one_line;
use crate::yaml::Yaml;

const MAX_DEFAULT_DEPTH: usize = 8;

/// Values by name.
pub(super) type Variables = BTreeMap<String, String>;

/// Expands references, and records which variables they name. Lookups take a list of scopes, of which the first match wins.
#[derive(Default)]
pub(super) struct Interpolator {
    pub(super) budget: Budget,
    /// The variables whose values were used.
    pub(super) used: BTreeSet<String>,
    /// The variables that had neither a value nor a default.
    pub(super) unset: BTreeSet<String>,
    /// The required variables that had no value, each with the file's message.
    missing: BTreeSet<String>,
    pub(super) secrets: SecretScope,
    /// True if an environment file must not refer to a variable that is not set.
    is_strict: bool,
}

/// Parses an environment file as Compose does. `file` is its name in errors, which show no values.
///
/// # Errors
/// A line is malformed, or refers to a variable that is not set. Compose would cut a password such as `pa$word` short.
pub fn parse_env_file(file: &str, text: &str) -> Result<BTreeMap<String, String>, ComposeError> {
    let mut found = Variables::new();
    Interpolator { is_strict: true, ..Interpolator::default() }.env_file(file, text, &[], &mut found)?;
    Ok(found)
}

impl Interpolator {
    pub(super) fn lookup(&mut self, name: &str, scopes: &[&Variables]) -> Result<Option<String>, ComposeError> {
        let Some(value) = scopes.iter().find_map(|scope| scope.get(name)) else { return Ok(None) };
        self.budget.charge(value.len())?;
        self.used.insert(name.to_owned());
        Ok(Some(value.clone()))
    }

    /// Expands all values of the tree at `path`. Keys are left alone, as in Compose.
    pub(super) fn tree<'t>(
        &mut self,
        tree: &'t mut Yaml,
        mut path: Vec<&'t str>,
        variables: &Variables,
    ) -> Result<(), ComposeError> {
        self.expand_tree(tree, variables)?;
        self.secrets.settle(tree, &mut path, variables);
        self.check()
    }

    /// Fails if a variable so far has lacked the value that its place needs.
    pub(super) fn check(&self) -> Result<(), ComposeError> {
        if !self.missing.is_empty() && !self.secrets.is_provisional {
            return Err(ComposeError::MissingVariables(Vec::from_iter(self.missing.clone()).join(", ")));
        }
        let misplaced = self.secrets.misplaced.iter().filter(|(_, has_value)| !**has_value);
        let misplaced: Vec<String> = misplaced.map(|(name, _)| name.clone()).collect();
        if misplaced.is_empty() { Ok(()) } else { Err(ComposeError::MisplacedSecrets(misplaced)) }
    }

    fn expand_tree(&mut self, tree: &mut Yaml, variables: &Variables) -> Result<(), ComposeError> {
        match tree {
            Yaml::Null => Ok(()),
            Yaml::Text(text) => self.expand(text, &[variables], 0).map(|expanded| *text = expanded),
            Yaml::List(items) => items.iter_mut().try_for_each(|item| self.expand_tree(item, variables)),
            Yaml::Map(entries) => entries.iter_mut().try_for_each(|(_, value)| self.expand_tree(value, variables)),
        }
    }

    fn expand(&mut self, text: &str, scopes: &[&Variables], depth: usize) -> Result<String, ComposeError> {
        let malformed = || ComposeError::Interpolation(one_line(text));
        if text.contains('\0') || depth > MAX_DEFAULT_DEPTH {
            return Err(malformed());
        }
        let mut expanded = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            let length = name_length(after);
            if let Some(inner) = after.strip_prefix('{') {
                if name_length(inner) == 0 {
                    return Err(malformed());
                }
                let end = closing_brace(inner).ok_or_else(malformed)?;
                expanded += &self.reference(&inner[..end], scopes, depth)?;
                rest = &inner[end + 1..];
            } else if length > 0 {
                expanded += &self.reference(&after[..length], scopes, depth)?;
                rest = &after[length..];
            } else {
                expanded.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        Ok(expanded + rest)
    }

    /// Expands one reference, given without `${` and `}`.
    fn reference(&mut self, reference: &str, scopes: &[&Variables], depth: usize) -> Result<String, ComposeError> {
        let (name, modifier) = reference.split_at(name_length(reference));
        let operator = modifier.strip_prefix(':').unwrap_or(modifier);
        if self.secrets.is_secret(name) {
            return Ok(match (modifier.strip_prefix(":-"), operator.strip_prefix('+')) {
                (_, Some(other)) => self.expand(other, scopes, depth + 1)?,
                (Some(default), _) => {
                    let default = self.expand(default, scopes, depth + 1)?;
                    secret_reference(name, self.secrets.plain(&default).as_deref())
                }
                _ => secret_reference(name, None),
            });
        }
        let value = self.plain_reference(name, modifier, scopes, depth)?;
        Ok(if operator.starts_with('+') { value } else { self.secrets.overlay(name, value) })
    }

    fn plain_reference(
        &mut self,
        name: &str,
        mut modifier: &str,
        scopes: &[&Variables],
        depth: usize,
    ) -> Result<String, ComposeError> {
        let mut value = self.lookup(name, scopes)?;
        if modifier.is_empty() {
            if value.is_none() {
                self.unset.insert(name.to_owned());
            }
            return Ok(value.unwrap_or_default());
        }
        if let Some(rest) = modifier.strip_prefix(':') {
            modifier = rest;
            value = value.filter(|value| self.secrets.plain(value).is_none_or(|value| !value.is_empty()));
        }
        match (modifier.split_at_checked(1), value) {
            (Some(("-" | "?", _)), Some(value)) => Ok(value),
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => self.expand(other, scopes, depth + 1),
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", message)), None) => {
                self.missing.insert(one_line(format!("{name} ({message})").trim_end_matches(" ()")));
                Ok(String::new())
            }
            _ => Err(ComposeError::Interpolation(one_line(name))),
        }
    }

    /// Adds the assignments of an environment file to `found`. References see `outer` first, then earlier assignments.
    pub(super) fn env_file(
        &mut self,
        file: &str,
        text: &str,
        outer: &[&Variables],
        found: &mut Variables,
    ) -> Result<(), ComposeError> {
        let mut rest = text.trim_start_matches('\u{feff}').trim_start();
        while !rest.is_empty() {
            let start = text.len() - rest.len();
            // The line itself may hold a password.
            let malformed = || ComposeError::Syntax {
                file: file.to_owned(),
                reason: format!("line {} is not a valid NAME=value", text[..start].matches('\n').count() + 1),
            };
            if rest.starts_with('#') {
                take_line(&mut rest);
            } else {
                let end = rest.find(['=', ':', '\n']).unwrap_or(rest.len());
                let name = rest[..end].trim_start_matches("export ").trim();
                if name.is_empty() || name.contains(char::is_whitespace) {
                    return Err(malformed());
                }
                rest = &rest[end..];
                if let Some(after) = rest.strip_prefix(['=', ':']) {
                    rest = after.trim_start_matches([' ', '\t']);
                    let template = take_value(&mut rest).ok_or_else(malformed)?;
                    let value = match self.expand(&template, &[outer, &[&*found]].concat(), 0) {
                        Err(ComposeError::Interpolation(_)) => return Err(malformed()),
                        value => value?,
                    };
                    if self.is_strict && !self.unset.is_empty() {
                        let reason =
                            format!("a `$` in the value of {name} names no variable; put the value in single quotes");
                        return Err(ComposeError::Syntax { file: file.to_owned(), reason });
                    }
                    found.insert(name.to_owned(), value);
                } else if let Some(value) = self.lookup(name, outer)? {
                    found.insert(name.to_owned(), value);
                }
            }
            rest = rest.trim_start();
        }
        self.check()
    }
}

fn take_line<'a>(rest: &mut &'a str) -> &'a str {
    let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
    *rest = next;
    line
}

/// Consumes a value of an environment file, and returns it ready for interpolation; `None` if a quote is not closed.
fn take_value(rest: &mut &str) -> Option<String> {
    let mut characters = rest.chars();
    let Some(quote @ ('"' | '\'')) = characters.next() else {
        return take_line(rest).split(" #").next().map(|value| value.trim_end().to_owned());
    };
    let mut value = String::new();
    loop {
        match characters.next()? {
            character if character == quote => break,
            '\\' => match characters.next()? {
                escaped if escaped == quote => value.push(quote),
                escaped if quote == '\'' => value.extend(['\\', escaped]),
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                '\\' => value.push('\\'),
                '$' => value.push_str("$$"),
                escaped => value.extend(['\\', escaped]),
            },
            character => value.push(character),
        }
    }
    *rest = characters.as_str();
    Some(if quote == '\'' { value.replace('$', "$$") } else { value })
}

/// Returns the length of the variable's name at the start of a string; 0 if there is none.
fn name_length(text: &str) -> usize {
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
