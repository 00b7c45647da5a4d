use icefield_command::paint::style;
use serde_json::Value;

use super::Table;

/// The width of a value, beyond which it is cut.
const MAX_WIDTH: usize = 100;

/// Renders the JSON of a service or a job with a line for each setting. It is generic, so that no new setting can be forgotten here.
pub(crate) fn settings(declared: &Value) -> String {
    let unit = declared.get("unit").and_then(Value::as_object).into_iter().flatten();
    let others = declared.as_object().into_iter().flatten().filter(|(name, _)| *name != "unit");
    let mut all: Vec<(&String, &Value)> = unit.chain(others).collect();
    all.sort_by_key(|(name, _)| *name != "run");
    let mut table = Table::default();
    for (name, value) in all {
        let text = match (name.as_str(), value) {
            ("files", Value::Object(files)) => files.keys().cloned().collect::<Vec<_>>().join(" "),
            _ => inline(value),
        };
        if !text.is_empty() {
            table.row([style(name).dim().to_string(), console::truncate_str(&text, MAX_WIDTH, "…").into_owned()]);
        }
    }
    table.render_without_headings()
}

/// Renders a value on one line, without JSON's punctuation. An object's `kind` comes first, without its key.
fn inline(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(nested).collect::<Vec<_>>().join(" "),
        Value::Object(fields) => {
            let kind = fields.get("kind").map(inline);
            let others = fields.iter().filter(|(name, value)| *name != "kind" && !value.is_null());
            let others = others.map(|(name, value)| match nested(value) {
                text if text == "()" => name.clone(),
                text => format!("{name}={text}"),
            });
            kind.into_iter().chain(others).collect::<Vec<_>>().join(" ")
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

fn nested(value: &Value) -> String {
    if value.is_array() || value.is_object() { format!("({})", inline(value)) } else { inline(value) }
}
