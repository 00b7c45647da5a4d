use std::collections::BTreeSet;
use std::rc::Rc;

use super::lexer::{Token, find, group, items};
use super::lower::{Lowering, Scope};
use super::statement::Statement;
use super::text::BitRegister;
use super::{QasmError, QasmFile};

const MODIFIERS: [&str; 5] = ["const", "input", "output", "readonly", "mutable"];
const TYPES: [&str; 14] = [
    "qubit", "qreg", "bit", "creg", "int", "uint", "float", "angle", "bool", "complex", "array", "duration", "stretch",
    "let",
];

/// A symbol table entry.
#[derive(Debug, Clone)]
pub(super) enum Symbol {
    /// A `bool`, or a single `bit`.
    Flag,
    /// A register of qubits, with its width.
    Qubits(Vec<Token>),
    /// A register of bits, with its width.
    Bits(Vec<Token>),
    /// An `angle` that is kept as a register of bits, with its width.
    Angle(Vec<Token>),
    /// Any other `angle`.
    PlainAngle,
    /// An integer with a width, with its type.
    Integer(Vec<Token>),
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
    /// Parses a declaration; `None` if the tokens are not one.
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

    /// Returns the type with its size.
    fn type_name(&self) -> Vec<Token> {
        let size = self.size.as_ref().map(|size| self.kind.quote("[§]", &[size])).unwrap_or_default();
        [self.kind.clone()].into_iter().chain(size).collect()
    }

    fn tokens(&self) -> Vec<Token> {
        let value = self.value.as_ref().map(|value| self.kind.quote("= §", &[value])).unwrap_or_default();
        self.kind
            .quote("§ § § §", &[self.modifier.as_slice(), &self.type_name(), std::slice::from_ref(&self.name), &value])
    }

    fn symbol(&self) -> Symbol {
        match (&*self.kind.text, &self.size) {
            ("bool", _) | ("bit", None) => Symbol::Flag,
            ("bit", Some(width)) => Symbol::Bits(width.clone()),
            ("array", Some(shape)) => Symbol::Array(items(shape).into_iter().skip(1).map(<[Token]>::to_vec).collect()),
            ("qubit", Some(width)) => Symbol::Qubits(width.clone()),
            ("angle", _) => Symbol::PlainAngle,
            ("int" | "uint", Some(_)) => Symbol::Integer(self.type_name()),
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
        if let Some(operands) = declaration.value.as_ref()
            && scope.depth > 0
            && declaration.kind.is("let")
        {
            self.alias(&declaration.name, operands, scope);
            return Ok(());
        }
        if scope.depth > 0 {
            return self.declare_local(declaration, scope);
        }
        let mut symbol = declaration.symbol();
        // The library measures only into bits. It reads them as an unsigned integer.
        if let Some(width) = declaration.size.clone()
            && self.measured.contains(&declaration.name.text)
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
            declaration.value = declaration.value.map(|value| self.inline_calls(value, scope)).transpose()?;
            if declaration.has("const") && !is_local {
                self.record_constant(&declaration)?;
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

    /// Records a global constant for the widths of registers, and for gates.
    fn record_constant(&mut self, declaration: &Declaration) -> Result<(), QasmError> {
        /// The longest value. Constants that each use the one before twice would double it every time.
        const MAX_LEN: usize = 1_000;
        let name = &declaration.name;
        self.constants.extend(name.quote("§;", &[&declaration.tokens()]));
        if let Some(value) = declaration.value.as_ref().filter(|value| value.len() <= MAX_LEN)
            && declaration.kind.is_any(&["int", "uint", "float", "angle", "bool"])
        {
            let value = self.with_values(&name.quote("§(§)", &[&declaration.type_name(), value]), &BTreeSet::new())?;
            self.values.extend((value.len() <= MAX_LEN).then(|| (Rc::clone(&name.text), value)));
        }
        Ok(())
    }

    /// Turns an `input` into a constant with the given value.
    fn fill_in_input(&mut self, declaration: &mut Declaration) -> Result<(), QasmError> {
        let name = &declaration.name;
        let value =
            self.file.inputs.get(&*name.text).ok_or_else(|| name.error("an `input` must be at the top level"))?;
        let is_real = declaration.kind.is_any(&["float", "angle"]);
        if !is_real && value.fract() != 0.0 {
            return Err(name.error(format!("the input `{}` takes an integer, not {value}", name.text)));
        }
        declaration.value = Some(name.quote(&if is_real { format!("{value:?}") } else { format!("{value}") }, &[]));
        declaration.modifier = (!declaration.kind.is("bit")).then(|| name.with("const"));
        Ok(())
    }
}

/// Checks that the given values are exactly those of the program's inputs.
pub(super) fn check_inputs(statements: &[Statement], file: &QasmFile) -> Result<(), QasmError> {
    let input = |statement: &Statement| match statement {
        Statement::Simple(tokens) if tokens[0].is("input") => Declaration::parse(tokens),
        _ => None,
    };
    let inputs: Vec<Declaration> = statements.iter().filter_map(input).collect();
    if let Some(array) = inputs.iter().find(|input| input.kind.is("array")) {
        return Err(array.name.error("an array cannot be an input").hint("declare an input for each element"));
    }
    let mut missing = inputs.iter().filter(|input| !file.inputs.contains_key(&*input.name.text)).peekable();
    let first = missing.peek().map(|input| &input.name);
    let options: String = missing.take(20).map(|input| format!(" --input {}=…", input.name.text)).collect();
    let error = match (file.inputs.keys().find(|given| inputs.iter().all(|input| !input.name.is(given))), first) {
        (Some(unknown), _) => QasmError::new(file.path.display(), format!("the circuit has no input `{unknown}`")),
        (None, Some(name)) => name.error(format!("the input `{}` has no value", name.text)),
        (None, None) => return Ok(()),
    };
    Err(if options.is_empty() { error } else { error.hint(format!("add{options}")) })
}
