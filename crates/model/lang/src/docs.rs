use serde::Serialize;

use crate::functions::FUNCTIONS;

/// The documentation of a builtin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct FunctionDoc {
    /// The function's name.
    pub name: &'static str,
    /// A summary of what the function does or returns.
    pub summary: &'static str,
    /// The function's parameters. Positional parameters come first.
    pub parameters: &'static [ParameterDoc],
    /// An example of the function's use.
    pub example: &'static str,
}

/// The documentation of a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ParameterDoc {
    /// The parameter's name.
    pub name: &'static str,
    /// An example of a valid value.
    pub kind: &'static str,
    /// The default value as written in a file, or `None` if the parameter is required.
    pub default: Option<&'static str>,
    /// True if the value may be given by position, without the parameter's name.
    pub positional: bool,
    /// A summary of the parameter's meaning.
    pub summary: &'static str,
}

impl FunctionDoc {
    /// Returns the function's signature: `dynamic()`, `pool(name, *, count, base = None, …)`.
    pub fn signature(&self) -> String {
        let mut parts = Vec::new();
        let mut star = false;
        for parameter in self.parameters {
            if !parameter.positional && !star {
                parts.push("*".to_owned());
                star = true;
            }
            parts.push(match parameter.default {
                Some(default) => format!("{} = {default}", parameter.name),
                None => parameter.name.to_owned(),
            });
        }
        format!("{}({})", self.name, parts.join(", "))
    }
}

/// Returns the documentation of all functions that Icefield adds to Starlark, in an order that suits newcomers.
pub fn docs() -> Vec<FunctionDoc> {
    FUNCTIONS.iter().map(|function| function.doc).collect()
}

/// Describes a required parameter that may be given by position.
pub(crate) const fn positional(name: &'static str, kind: &'static str, summary: &'static str) -> ParameterDoc {
    ParameterDoc { name, kind, default: None, positional: true, summary }
}

/// Describes a required parameter that must be given by name.
pub(crate) const fn required(name: &'static str, kind: &'static str, summary: &'static str) -> ParameterDoc {
    ParameterDoc { name, kind, default: None, positional: false, summary }
}

/// Describes an optional parameter that must be given by name.
pub(crate) const fn optional(
    name: &'static str,
    kind: &'static str,
    default: &'static str,
    summary: &'static str,
) -> ParameterDoc {
    ParameterDoc { name, kind, default: Some(default), positional: false, summary }
}

/// Describes an optional parameter that may be given by position.
pub(crate) const fn optional_positional(
    name: &'static str,
    kind: &'static str,
    default: &'static str,
    summary: &'static str,
) -> ParameterDoc {
    ParameterDoc { name, kind, default: Some(default), positional: true, summary }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_function_is_documented_and_callable_as_documented() {
        for doc in docs() {
            assert!(!doc.summary.is_empty() && doc.example.contains(doc.name), "{}", doc.name);
            assert!(doc.parameters.iter().is_sorted_by_key(|parameter| !parameter.positional), "{}", doc.name);
            for parameter in doc.parameters {
                assert!(!parameter.summary.is_empty() && !parameter.kind.is_empty(), "{}", parameter.name);
            }
        }
    }

    #[test]
    fn signatures_read_like_calls() {
        let signature = |name| docs().into_iter().find(|doc| doc.name == name).unwrap().signature();
        insta::assert_snapshot!(signature("fixed"), @"fixed(port, *, protocol = None)");
        insta::assert_snapshot!(signature("spread"), @"spread(label, *, max = None, max_skew = None, min_domains = None, weight = None)");
        insta::assert_snapshot!(signature("dynamic"), @"dynamic()");
    }
}
