use clap::{Args, Command};
use icefield_api::SCHEMA;
use icefield_command::CommandError;
use serde_json::json;

use crate::args::JsonArgs;
use crate::{output, render};

/// Shows the reference for the functions of a .star file
///
/// Lists all functions, or explains one in full.
#[derive(Debug, Args)]
pub(crate) struct DocsArgs {
    /// The function to explain
    #[arg(value_name = "FUNCTION")]
    function: Option<String>,
    /// Print the descriptions of all functions as Markdown
    #[arg(long, conflicts_with_all = ["function", "json"])]
    markdown: bool,
    /// Print a Python stub file, for completion and hover in editors
    #[arg(long, conflicts_with_all = ["function", "json", "markdown"])]
    stubs: bool,
    /// Print the reference of all commands as Markdown
    #[arg(long, conflicts_with_all = ["function", "json", "markdown", "stubs"])]
    commands: bool,
    #[command(flatten)]
    json: JsonArgs,
}

/// Prints the documentation. `program` is the definition of the whole command line.
pub(crate) fn run(arguments: &DocsArgs, program: &Command) -> Result<u8, CommandError> {
    if arguments.commands {
        output::print(&render::commands_markdown(program))?;
        return Ok(0);
    }
    let docs = icefield_lang::docs();
    if arguments.json.json {
        output::json(&json!({ "schema": SCHEMA, "functions": docs }))?;
        return Ok(0);
    }
    let text = match &arguments.function {
        _ if arguments.markdown => render::docs_markdown(&docs),
        _ if arguments.stubs => render::stubs(&docs),
        None => render::docs_overview(&docs),
        Some(name) => {
            let found = docs.iter().find(|function| function.name == name.as_str());
            let function = found.ok_or_else(|| {
                let error = CommandError::new(format!("unknown function {name:?}"));
                match icefield_spec::nearest(name, docs.iter().map(|function| function.name)) {
                    Some(near) => error.hint(format!("did you mean {near}?")),
                    None => error.hint("list all functions with `icefield docs`"),
                }
            })?;
            render::docs_function(function)
        }
    };
    output::print(&text)?;
    Ok(0)
}
