use starlark::syntax::ast::{ArgumentP, AstArgument, AstExpr};

/// A call as written in the file.
pub(crate) struct CallSyntax<'a> {
    pub(crate) callee: &'a AstExpr,
    pub(crate) arguments: &'a [AstArgument],
}

impl<'a> CallSyntax<'a> {
    /// Returns the value of the argument with this name.
    pub(crate) fn named(&self, name: &str) -> Option<&'a AstExpr> {
        self.arguments.iter().find_map(|argument| match &argument.node {
            ArgumentP::Named(given, value) if given.node == name => Some(value),
            _ => None,
        })
    }
}
