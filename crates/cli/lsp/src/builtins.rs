//! The documentation of Icefield's functions, in the forms that editors need.

use icefield_lang::{FunctionDoc, ParameterDoc, docs};
use starlark::codemap::Pos;
use starlark::docs::{DocFunction, DocItem, DocMember, DocModule, DocParam, DocParams, DocString};
use starlark::environment::Globals;
use starlark::syntax::AstModule;
use starlark::syntax::ast::{ArgumentP, ExprP};
use starlark::typing::Ty;
use starlark_syntax::syntax::uniplate::Visit;

/// Returns the documentation of Starlark's standard globals and Icefield's functions.
pub(crate) fn environment() -> DocModule {
    let mut module = Globals::standard().documentation();
    for function in docs() {
        module.members.insert(function.name.to_owned(), DocItem::Member(DocMember::Function(convert(&function))));
    }
    module
}

fn convert(function: &FunctionDoc) -> DocFunction {
    let mut params = DocParams::default();
    for parameter in function.parameters {
        let list = if parameter.positional { &mut params.pos_or_named } else { &mut params.named_only };
        list.push(DocParam {
            name: parameter.name.to_owned(),
            docs: Some(DocString { summary: parameter.summary.to_owned(), ..DocString::default() }),
            typ: Ty::any(),
            default_value: parameter.default.map(str::to_owned),
        });
    }
    let examples = Some(format!("```python\n{}\n```", function.example));
    let docs = Some(DocString { summary: function.summary.to_owned(), details: None, examples });
    DocFunction { docs, params, ..DocFunction::default() }
}

/// Returns Markdown about the keyword argument whose name is at `cursor`. `starlark_lsp` has no hover for these.
pub(crate) fn describe_argument(module: &AstModule, cursor: Pos) -> Option<String> {
    let (function, argument) = keyword_argument_at(module, cursor)?;
    let function = docs().into_iter().find(|doc| doc.name == function)?;
    let ParameterDoc { name, kind, default, summary, .. } =
        function.parameters.iter().find(|doc| doc.name == argument)?;
    let default = default.map_or_else(|| "Required.".to_owned(), |default| format!("Default: `{default}`"));
    Some(format!("```python\n{name} = {kind}\n```\n\n{summary}\n\n{default}"))
}

/// Returns the names of the function and of its argument.
fn keyword_argument_at(module: &AstModule, cursor: Pos) -> Option<(&str, &str)> {
    let mut pending = vec![Visit::Stmt(module.statement())];
    while let Some(node) = pending.pop() {
        if let Visit::Expr(expression) = node
            && let ExprP::Call(callee, arguments) = &expression.node
            && let ExprP::Identifier(function) = &callee.node
        {
            for argument in &arguments.args {
                if let ArgumentP::Named(name, _) = &argument.node
                    && name.span.contains(cursor)
                {
                    return Some((&function.node.ident, &name.node));
                }
            }
        }
        node.visit_children(|child| pending.push(child));
    }
    None
}
