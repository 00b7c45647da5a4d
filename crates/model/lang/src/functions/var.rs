use icefield_spec::Name;
use starlark::values::Value;

use super::{Function, Outcome};
use crate::TeamContext;
use crate::call::Call;
use crate::call_site::Step;
use crate::docs::{FunctionDoc, optional, positional};
use crate::report::Report;

pub(crate) static VAR: Function = Function {
    doc: FunctionDoc {
        name: "var",
        summary: "Reads a variable set with -D NAME=VALUE. It is parsed as a number or boolean if the default is one. Team stacks also get \
         \"namespace\" and \"environment\" (\"production\" or the branch).",
        parameters: &[
            positional("name", "\"replicas\"", "The variable name."),
            optional("default", "6", "…", "The default value. Without one, the variable is required."),
        ],
        example: "replicas = var(\"replicas\", default = 6)",
    },
    call: var,
};

fn var<'v>(call: &mut Call<'_, 'v>) -> Outcome<'v> {
    let Some(name) = call.field("name", |arg| arg.text()) else { return Outcome::Invalid };
    let default = call.given("default");
    call.session.read_vars.borrow_mut().insert(name.clone());
    let location = call.location(Step::Parameter { name: "name", position: 0 });
    let given = call.session.vars.get(&name).map(String::as_str).or_else(|| team_variable(call.session.team?, &name));
    match (given, default) {
        (Some(text), default) => match parse(text, default) {
            Ok(outcome) => outcome,
            Err(expected) => {
                let message =
                    format!("-D {name}={text}: {text:?} is not {expected}, the type of the variable's default");
                call.session
                    .report(Report::new(location, message).help(format!("pass -D {name}={}", example(default))));
                Outcome::Invalid
            }
        },
        (None, Some(default)) => Outcome::Given(default),
        (None, None) => {
            let report = Report::new(location, format!("variable {name:?} is not set"));
            let push =
                if call.session.team.is_some() { format!(" (git push -o set={name}=…)") } else { String::new() };
            let help = format!("pass -D {name}=…{push}, or write var({name:?}, default = …)");
            call.session.report(report.label("it has no default").help(help));
            Outcome::Invalid
        }
    }
}

/// Returns the value of a variable that is predefined in team stacks.
fn team_variable<'a>(team: &'a TeamContext, name: &str) -> Option<&'a str> {
    match name {
        "environment" => Some(team.stack.branch.as_ref().map_or("production", Name::as_str)),
        "namespace" => Some(team.namespace.as_str()),
        _ => None,
    }
}

fn parse<'v>(text: &str, default: Option<Value<'v>>) -> Result<Outcome<'v>, &'static str> {
    match default.map(Value::get_type) {
        Some("int") => text.trim().parse().map(Outcome::Integer).map_err(|_| "an integer"),
        Some("float") => match text.trim().parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Outcome::Float(number)),
            _ => Err("a number"),
        },
        Some("bool") => match text.trim() {
            "true" | "True" => Ok(Outcome::Flag(true)),
            "false" | "False" => Ok(Outcome::Flag(false)),
            _ => Err("true or false"),
        },
        _ => Ok(Outcome::Text(text.to_owned())),
    }
}

/// Returns the default value, as an example of a valid value.
fn example(default: Option<Value<'_>>) -> String {
    default.map_or_else(|| "…".into(), |value| value.to_str())
}
