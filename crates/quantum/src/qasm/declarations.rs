use std::collections::BTreeSet;
use std::rc::Rc;

use super::QasmError;
use super::lexer::{Token, find, group, items};
use super::lower::{Lowering, Scope};
use super::statement::Statement;
use super::text::BitRegister;

const MODIFIERS: [&str; 5] = ["const", "input", "output", "readonly", "mutable"];
const TYPES: [&str; 14] = [
    "qubit", "qreg", "bit", "creg", "int", "uint", "float", "angle", "bool", "complex", "array", "duration", "stretch",
    "let",
];

/// The facts about a declared name that rewriting needs.
#[derive(Debug, Clone)]
pub(super) enum Symbol {
    /// A `bool`, or a single `bit`.
    Flag,
    /// A register of bits, with its width.
    Bits(Vec<Token>),
    /// An `angle` that is kept as a register of bits, with its width.
    Angle(Vec<Token>),
    /// An array, with the size of each dimension.
    Array(Vec<Vec<Token>>),
    Other,
}

/// A declaration of a variable or a parameter: `MODIFIER TYPE[SIZE] NAME = VALUE`.
#[derive(Debug, Clone)]
pub(super) struct Declaration {
    pub(super) modifier: Option<Token>,
    /// The type. `qreg` and `creg` are given as `qubit` and `bit`.
    pub(super) kind: Token,
    pub(super) size: Option<Vec<Token>>,
    pub(super) name: Token,
    pub(super) value: Option<Vec<Token>>,
}

impl Declaration {
    /// Returns `None` if the tokens are something else.
    pub(super) fn parse(tokens: &[Token]) -> Option<Self> {
        let modifier = tokens.first().filter(|first| first.is_any(&MODIFIERS)).cloned();
        let tokens = &tokens[usize::from(modifier.is_some())..];
        let mut kind = tokens.first().filter(|kind| kind.is_any(&TYPES))?.clone();
        let mut size = group(tokens, 1, "[");
        let mut end = size.map_or(1, |(_, end)| end);
        let name = tokens.get(end).filter(|name| name.is_name())?.clone();
        end += 1;
        if kind.is_any(&["qreg", "creg"]) {
            kind = kind.with(if kind.is("qreg") { "qubit" } else { "bit" });
            size = group(tokens, end, "[");
            end = size.map_or(end, |(_, end)| end);
        }
        let value = match &tokens[end..] {
            [] => None,
            [equals, value @ ..] if equals.is("=") && !value.is_empty() => Some(value.to_vec()),
            _ => return None,
        };
        Some(Self { modifier, kind, size: size.map(|(size, _)| size.to_vec()), name, value })
    }

    fn has(&self, modifier: &str) -> bool {
        self.modifier.as_ref().is_some_and(|own| own.is(modifier))
    }

    fn tokens(&self) -> Vec<Token> {
        let size = self.size.as_ref().map(|size| self.kind.quote("[§]", &[size])).unwrap_or_default();
        let value = self.value.as_ref().map(|value| self.kind.quote("= §", &[value])).unwrap_or_default();
        let (kind, name) = (std::slice::from_ref(&self.kind), std::slice::from_ref(&self.name));
        self.kind.quote("§ §§ § §", &[self.modifier.as_slice(), kind, &size, name, &value])
    }

    fn symbol(&self) -> Symbol {
        match (&*self.kind.text, &self.size) {
            ("bool", _) | ("bit", None) => Symbol::Flag,
            ("bit", Some(width)) => Symbol::Bits(width.clone()),
            ("array", Some(shape)) => Symbol::Array(items(shape).into_iter().skip(1).map(<[Token]>::to_vec).collect()),
            _ => Symbol::Other,
        }
    }
}

/// Returns the names whose single bits are the target of a measurement.
pub(super) fn measured_variables(statements: &[Statement]) -> BTreeSet<Rc<str>> {
    let mut names = BTreeSet::new();
    Statement::walk(statements, &mut |tokens| {
        let target = match tokens[0].is("measure") {
            true => find(tokens, "->").map(|arrow| arrow + 2),
            false => tokens.iter().any(|token| token.is("measure")).then_some(0),
        };
        let target = target.filter(|target| tokens.get(target + 1).is_some_and(|next| next.is("[")));
        names.extend(target.map(|target| Rc::clone(&tokens[target].text)));
    });
    names
}

impl Lowering<'_> {
    /// Writes a declaration of the source.
    pub(super) fn declare(&mut self, declaration: &Declaration, scope: &mut Scope) -> Result<(), QasmError> {
        let mut declaration = declaration.clone();
        if declaration.has("input") {
            self.fill_in_input(&mut declaration)?;
        }
        declaration.size = declaration.size.map(|size| self.rewrite(&size, scope)).transpose()?;
        // The library takes a string of bits only here, and checks its length.
        let keeps = |value: &[Token]| scope.depth == 0 && matches!(value, [only] if only.text.starts_with('"'));
        if let Some(value) = declaration.value.as_ref().filter(|value| !keeps(value)) {
            declaration.value = Some(self.rewrite(value, scope)?);
        }
        if scope.depth > 0 {
            return self.declare_local(declaration, scope);
        }
        let mut symbol = declaration.symbol();
        // The library measures only into bits. It reads them as an unsigned integer.
        if let Some(width) = declaration.size.clone().filter(|_| self.measured.contains(&declaration.name.text))
            && declaration.kind.is_any(&["angle", "uint"])
        {
            symbol = if declaration.kind.is("angle") { Symbol::Angle(width) } else { Symbol::Bits(width) };
            declaration.kind = declaration.kind.with("bit");
        }
        self.symbols.insert(Rc::clone(&declaration.name.text), symbol);
        self.write_declaration(declaration, scope, false)
    }

    /// Writes the declaration of a local variable or a parameter, whose size and value are rewritten already.
    pub(super) fn declare_local(&mut self, mut declaration: Declaration, scope: &mut Scope) -> Result<(), QasmError> {
        declaration.name = self.bind(&declaration.name, scope);
        self.symbols.insert(Rc::clone(&declaration.name.text), declaration.symbol());
        self.write_declaration(declaration, scope, true)
    }

    fn write_declaration(
        &mut self,
        mut declaration: Declaration,
        scope: &Scope,
        is_local: bool,
    ) -> Result<(), QasmError> {
        let name = declaration.name.clone();
        if !declaration.kind.is("bit") {
            declaration.value = declaration.value.map(|value| self.without_calls(value, scope)).transpose()?;
            if declaration.has("const") && !is_local {
                self.constants.extend(name.quote("§;", &[&declaration.tokens()]));
            }
            self.write_statement(declaration.tokens());
            return Ok(());
        }
        self.registers.push(BitRegister {
            name: (!is_local).then(|| name.text.to_string()),
            is_output: declaration.has("output"),
            width: declaration.size.clone(),
        });
        let value = declaration.value.take_if(|value| is_local || self.first_call(value).is_some());
        match is_local {
            true => self.hoisted.extend(name.quote("§;", &[&declaration.tokens()])),
            false => self.write_statement(declaration.tokens()),
        }
        // A hoisted register would keep its bits from the last pass of a loop.
        match value.or_else(|| scope.repeats.then(|| vec![name.with("0")])) {
            Some(value) => self.write_with_calls(name.quote("§ = §", &[std::slice::from_ref(&name), &value]), scope),
            None => Ok(()),
        }
    }

    /// Turns an `input` into a constant with the given value.
    fn fill_in_input(&mut self, declaration: &mut Declaration) -> Result<(), QasmError> {
        let name = &declaration.name;
        let missing = || name.error(format!("the input `{}` has no value", name.text));
        let value = self.file.inputs.get(&*name.text);
        let value = value.ok_or_else(|| missing().hint(format!("give it one: --input {}=0.5", name.text)))?;
        if !declaration.kind.is_any(&["float", "angle"]) && value.fract() != 0.0 {
            return Err(name.error(format!("the input `{}` takes a whole number, not {value}", name.text)));
        }
        self.inputs.insert(Rc::clone(&name.text));
        let is_real = declaration.kind.is_any(&["float", "angle"]);
        declaration.value = Some(name.quote(&if is_real { format!("{value:?}") } else { format!("{value}") }, &[]));
        declaration.modifier = (!declaration.kind.is("bit")).then(|| name.with("const"));
        Ok(())
    }
}
