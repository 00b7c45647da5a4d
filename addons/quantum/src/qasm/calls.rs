//! Subroutines. The library inlines only those with single qubits and a result of bits, so all are inlined here:
//!
//! ```text
//! c = parity(q, 2);   →   box { int n__local1 = 2; BODY with q for its parameter; c = RESULT; }
//! ```

use std::rc::Rc;

use super::QasmError;
use super::declarations::Declaration;
use super::lexer::{Token, find, group, items};
use super::lower::{Lowering, Scope};
use super::statement::Statement;
use super::text::WIDTH_CHECK;

/// An OpenQASM subroutine, declared with `def`.
#[derive(Debug)]
pub(super) struct Subroutine {
    parameters: Vec<Declaration>,
    /// The type of its result, as the declaration of a variable for it.
    result: Option<Declaration>,
    body: Vec<Statement>,
}

impl Subroutine {
    /// True if a `return` is anywhere but in the last statement.
    fn returns_early(&self) -> bool {
        let ends_simply = matches!(self.body.last(), Some(Statement::Simple(_)));
        let mut found = false;
        Statement::walk(&self.body[..self.body.len() - usize::from(ends_simply)], &mut |tokens| {
            found |= tokens[0].is("return");
        });
        found
    }
}

/// The call-site context needed to lower a `return`.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    /// The variable that takes the result.
    target: Option<Vec<Token>>,
    /// True if the body is wrapped in a single-iteration loop, so that `return` becomes `break`.
    breaks: bool,
    /// True within a loop of the body.
    is_in_loop: bool,
}

impl Caller {
    pub(super) fn in_loop(self) -> Self {
        Self { is_in_loop: true, ..self }
    }
}

impl Lowering<'_> {
    /// Records `def NAME(PARAMETERS) -> TYPE { BODY }`.
    pub(super) fn define(&mut self, head: &[Token], body: &[Statement]) -> Result<(), QasmError> {
        let malformed =
            || head[0].error("invalid subroutine definition").hint("write def NAME(TYPE NAME, …) -> TYPE { … }");
        let (parameters, end) = group(head, 2, "(").ok_or_else(malformed)?;
        let parameters: Option<Vec<Declaration>> = items(parameters).into_iter().map(Declaration::parse).collect();
        let result = match &head[end..] {
            [] => None,
            rest if find(rest, "->") == Some(0) => {
                Some(Declaration::parse(&head[0].quote("§ result", &[&rest[2..]])).ok_or_else(malformed)?)
            }
            _ => return Err(malformed()),
        };
        let subroutine = Subroutine { parameters: parameters.ok_or_else(malformed)?, result, body: body.to_vec() };
        if self.subroutines.is_empty() {
            self.write(head[0].quote(&format!("def {WIDTH_CHECK}(qubit last) {{ }}"), &[]));
        }
        match self.subroutines.insert(Rc::clone(&head[1].text), Rc::new(subroutine)) {
            Some(_) => Err(head[1].error(format!("`{}` is defined twice", head[1].text))),
            None => Ok(()),
        }
    }

    /// Writes `return VALUE`.
    pub(super) fn lower_return(&mut self, tokens: &[Token], scope: &Scope) -> Result<(), QasmError> {
        let keyword = &tokens[0];
        let caller = scope.caller.as_ref().ok_or_else(|| keyword.error("`return` outside of a subroutine"))?;
        if caller.is_in_loop {
            return Err(keyword.error("a `return` in a loop is not supported").hint("return after the loop"));
        }
        match (&caller.target, &tokens[1..]) {
            (None, []) => {}
            (Some(target), value @ [_, ..]) => {
                let value = self.rewrite(value, scope)?;
                self.write_with_calls(keyword.quote("§ = §", &[target, &value]), scope)?;
            }
            (None, _) => return Err(keyword.error("this subroutine declares no result")),
            (Some(_), _) => return Err(keyword.error("this `return` needs a value")),
        }
        if caller.breaks {
            self.write(keyword.quote("break;", &[]));
        }
        Ok(())
    }

    /// Writes a rewritten statement, with its calls inlined.
    pub(super) fn write_with_calls(&mut self, tokens: Vec<Token>, scope: &Scope) -> Result<(), QasmError> {
        if let Some(subroutine) = self.subroutines.get(&tokens[0].text).cloned() {
            // Older programs name the qubits after the parentheses, as for a gate.
            let (inside, end) = group(&tokens, 1, "(").unwrap_or((&[], 1));
            if tokens.get(end).is_none_or(|next| next.is_name() || next.is("$")) {
                let arguments = [items(inside), items(&tokens[end..])].concat();
                return self.call(&tokens[0], &subroutine, &arguments, None, scope).map(drop);
            }
        }
        // Bits go straight to their target: a copy would make each shot run by itself.
        if let Some(at) =
            find(&tokens, "=").filter(|at| *at > 0 && (tokens[at - 1].is_name() || tokens[at - 1].is("]")))
            && let Some((inside, _)) = group(&tokens, at + 2, "(").filter(|(_, end)| *end == tokens.len())
            && let Some(subroutine) = self.subroutines.get(&tokens[at + 1].text).cloned()
            && subroutine.result.as_ref().is_some_and(|result| result.kind.is("bit"))
        {
            return self.call(&tokens[at + 1], &subroutine, &items(inside), Some(&tokens[..at]), scope).map(drop);
        }
        let tokens = self.inline_calls(tokens, scope)?;
        self.write_statement(tokens);
        Ok(())
    }

    /// Returns the index of the first name of a subroutine or an external function.
    pub(super) fn first_call(&self, tokens: &[Token]) -> Option<usize> {
        tokens.iter().position(|token| self.subroutines.contains_key(&token.text) || self.externs.contains(&token.text))
    }

    /// Fails if there is a call in `tokens`, which are at a location that `place` describes.
    pub(super) fn reject_calls(&self, tokens: &[Token], place: &str) -> Result<(), QasmError> {
        let Some(name) = self.first_call(tokens).map(|at| &tokens[at]) else { return Ok(()) };
        Err(name
            .error(format!("`{}` cannot be called in {place}", name.text))
            .hint("assign its result to a variable first"))
    }

    /// Writes the calls in an expression, and returns it with a variable in the place of each.
    pub(super) fn inline_calls(&mut self, tokens: Vec<Token>, scope: &Scope) -> Result<Vec<Token>, QasmError> {
        let Some(first) = self.first_call(&tokens) else { return Ok(tokens) };
        // The call would take place even if the first operand decides the result.
        if let Some(at) = tokens.windows(2).position(|pair| pair[0].is_any(&["&", "|"]) && pair[1].text == pair[0].text)
        {
            self.reject_calls(&tokens[at..], "the second operand of `&&` or `||`")?;
        }
        let mut result = Vec::new();
        let mut rest = &tokens[..];
        let mut next = Some(first);
        while let Some(at) = next {
            let name = &rest[at];
            let Some(subroutine) = self.subroutines.get(&name.text).cloned() else {
                return Err(name
                    .error(format!("`{}` is extern and cannot be called in a simulation", name.text))
                    .hint("define the subroutine with `def`"));
            };
            let call = if at == 0 || !rest[at - 1].is("@") { group(rest, at + 1, "(") } else { None };
            let (inside, end) =
                call.ok_or_else(|| name.error(format!("`{}` is a subroutine, not a gate", name.text)))?;
            let value = self.call(name, &subroutine, &items(inside), None, scope)?;
            result.extend_from_slice(&rest[..at]);
            result.extend(value.ok_or_else(|| name.error(format!("`{}` has no result", name.text)))?);
            rest = &rest[end..];
            next = self.first_call(rest);
        }
        result.extend_from_slice(rest);
        Ok(result)
    }

    /// Inlines a call with rewritten arguments. Returns the variable with the result: `target`, or a new one.
    fn call(
        &mut self,
        name: &Token,
        subroutine: &Subroutine,
        arguments: &[&[Token]],
        target: Option<&[Token]>,
        scope: &Scope,
    ) -> Result<Option<Vec<Token>>, QasmError> {
        if arguments.len() != subroutine.parameters.len() {
            let expected = subroutine.parameters.len();
            let given = arguments.len();
            return Err(name.error(format!("`{}` takes {expected} argument(s), but gets {given}", name.text)));
        }
        let mut inner = Scope {
            depth: scope.depth + 1,
            repeats: scope.repeats,
            is_unrolled: scope.is_unrolled,
            ..Scope::default()
        };
        if inner.depth > super::statement::MAX_DEPTH {
            return Err(name
                .error("the calls are nested too deeply")
                .hint("subroutines cannot be recursive; use a loop"));
        }
        let target = match (target, &subroutine.result) {
            (Some(target), _) => Some(target.to_vec()),
            (None, Some(result)) => {
                let mut own = inner.clone();
                self.declare_local(result.clone(), &mut own)?;
                own.names.into_values().next().map(|variable| vec![name.with(variable)])
            }
            (None, None) => None,
        };
        let breaks = subroutine.returns_early();
        self.write(name.quote(if breaks { "while (true) {" } else { "box {" }, &[]));
        for (parameter, argument) in subroutine.parameters.iter().zip(arguments) {
            self.pass(parameter, argument, &mut inner)?;
        }
        inner.caller = Some(Caller { target: target.clone(), breaks, is_in_loop: false });
        for statement in &subroutine.body {
            self.statement(statement, &mut inner)?;
        }
        self.write(name.quote(if breaks { "break; }" } else { "}" }, &[]));
        Ok(target)
    }

    /// Binds a parameter: qubits and arrays by reference, and all others by value.
    fn pass(&mut self, parameter: &Declaration, argument: &[Token], scope: &mut Scope) -> Result<(), QasmError> {
        let at = &argument[0];
        let size = parameter.size.as_ref().map(|size| self.rewrite(size, scope)).transpose()?;
        match (&*parameter.kind.text, argument) {
            ("qubit", _) => {
                let alias = self.alias(&parameter.name, argument, scope);
                let check = self.width_check(&alias, &size.unwrap_or_else(|| vec![at.with("1")]))?;
                self.write(at.quote(&format!("{WIDTH_CHECK}(§);"), &[&check]));
                Ok(())
            }
            ("array", [array]) => {
                scope.names.insert(Rc::clone(&parameter.name.text), Rc::clone(&array.text));
                Ok(())
            }
            ("array", _) => Err(at.error("only a whole array can be passed to a subroutine")),
            _ => self.declare_local(Declaration { size, value: Some(argument.to_vec()), ..parameter.clone() }, scope),
        }
    }
}
