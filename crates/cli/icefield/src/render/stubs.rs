use std::fmt::Write as _;

use icefield_lang::{FunctionDoc, ParameterDoc};

/// Returns the functions of the language as a Python stub file, with which editors complete and explain them.
///
/// Values have no types, because most arguments take several, such as `4` and `"500m"`.
pub(crate) fn stubs(docs: &[FunctionDoc]) -> String {
    let mut out = String::from(
        "# The functions of Icefield's .star files, for Python editors. Made by `icefield docs --stubs`.\n\
         from typing import Any\n\n\
         def load(file: str, *names: str, **renamed: str) -> None:\n    \"\"\"Loads values of another .star file.\"\"\"\n",
    );
    for function in docs {
        let _ = write!(out, "\ndef {}(", function.name);
        let mut is_first = true;
        let mut has_star = false;
        let mut argument = |text: &str| {
            out.push_str(if std::mem::take(&mut is_first) { "" } else { ", " });
            out.push_str(text);
        };
        for parameter in function.parameters {
            if !parameter.positional && !std::mem::replace(&mut has_star, true) {
                argument("*");
            }
            match parameter.default {
                // A stub file cannot compute anything.
                Some(default) if default.contains(['…', '(']) => argument(&format!("{}: Any = ...", parameter.name)),
                Some(default) => argument(&format!("{}: Any = {default}", parameter.name)),
                None => argument(&format!("{}: Any", parameter.name)),
            }
        }
        let _ = write!(out, ") -> Any:\n    \"\"\"{}\n", escaped(function.summary));
        if !function.parameters.is_empty() {
            out.push_str("\n    Args:\n");
        }
        for ParameterDoc { name, kind, summary, .. } in function.parameters {
            let _ = writeln!(out, "        {name}: {} Example: {}", escaped(summary), escaped(kind));
        }
        let example = escaped(function.example).replace('\n', "\n        ");
        let _ = write!(out, "\n    Example:\n        {example}\n    \"\"\"\n");
    }
    out
}

/// Escapes `text` for a Python docstring.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace("\"\"\"", "\\\"\\\"\\\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_function_has_a_signature_that_python_can_read() {
        let docs = icefield_lang::docs();
        let text = stubs(&docs);
        let signatures: Vec<&str> = text.lines().filter(|line| line.starts_with("def ")).collect();
        assert_eq!(signatures.len(), docs.len() + 1);
        assert!(signatures.contains(&"def fixed(port: Any, *, protocol: Any = None) -> Any:"), "{signatures:#?}");
        assert!(
            signatures.iter().all(|line| !line.contains('…') && line.ends_with("-> Any:") || line.contains(" load("))
        );
        assert_eq!(text.matches("\"\"\"").count(), 2 * signatures.len());
    }
}
