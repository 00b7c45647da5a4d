use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::aliases::Alias;
use super::calls::{Caller, Subroutine};
use super::declarations::{Declaration, Symbol, check_inputs, measured_variables};
use super::expression::is_gate_name;
use super::lexer::{Token, find};
use super::statement::{MAX_DEPTH, Statement, parse};
use super::text::{BitRegister, Lowered};
use super::{QasmError, QasmFile, gates, sources, traps};

/// The maximum number of tokens that may be read and written together.
const MAX_TOKENS: usize = 24_000_000;

/// The maximum number of warnings that are kept.
const MAX_WARNINGS: usize = 10;

/// Reads a file, and rewrites it for `prism-q`.
pub(crate) fn lower(file: &QasmFile) -> Result<Lowered, QasmError> {
    let mut tokens = sources::read(&file.path)?;
    let mut warnings = Vec::new();
    match traps::is_version_2(&tokens) {
        true => tokens = traps::with_real_arithmetic(tokens),
        false => warnings.extend(traps::likely_errors(&tokens).take(MAX_WARNINGS)),
    }
    let statements = parse(&tokens)?;
    drop(tokens);
    check_inputs(&statements, file)?;
    let mut lowering = Lowering {
        file,
        measured: measured_variables(&statements),
        tokens: Vec::new(),
        hoisted: Vec::new(),
        work: 0,
        serial: 0,
        symbols: BTreeMap::new(),
        aliases: BTreeMap::new(),
        physical: BTreeMap::new(),
        subroutines: BTreeMap::new(),
        externs: BTreeSet::new(),
        values: BTreeMap::new(),
        constants: Vec::new(),
        registers: Vec::new(),
        warnings,
    };
    let has_version = matches!(statements.first(), Some(Statement::Simple(tokens)) if tokens[0].is("OPENQASM"));
    let (version, rest) = statements.split_at(usize::from(has_version));
    lowering.top_level(version)?;
    lowering.tokens.extend(gates::missing_definitions(rest));
    lowering.top_level(rest)?;
    let Lowering { tokens, constants, registers, warnings, .. } = lowering;
    Ok(Lowered::new(&file.path, &tokens, &constants, registers, warnings))
}

/// The state of the lowering pass.
pub(super) struct Lowering<'a> {
    pub(super) file: &'a QasmFile,
    /// The variables whose bits are the target of a measurement.
    pub(super) measured: BTreeSet<Rc<str>>,
    /// The result so far.
    tokens: Vec<Token>,
    /// Declarations that must precede the current statement of the top level, because the library allows them only there.
    pub(super) hoisted: Vec<Token>,
    /// The number of tokens that were read or written.
    work: usize,
    /// The counter for generating unique names.
    serial: u64,
    pub(super) symbols: BTreeMap<Rc<str>, Symbol>,
    pub(super) aliases: BTreeMap<Rc<str>, Alias>,
    /// The aliases in loops that stand for a physical qubit, like `$0`.
    pub(super) physical: BTreeMap<Rc<str>, Vec<Token>>,
    pub(super) subroutines: BTreeMap<Rc<str>, Rc<Subroutine>>,
    pub(super) externs: BTreeSet<Rc<str>>,
    /// The value of each global constant, as an expression without other constants.
    pub(super) values: BTreeMap<Rc<str>, Vec<Token>>,
    /// The declarations of global constants, which widths of registers may refer to.
    pub(super) constants: Vec<Token>,
    pub(super) registers: Vec<BitRegister>,
    warnings: Vec<QasmError>,
}

/// The lexical scope of a statement.
#[derive(Debug, Clone, Default)]
pub(super) struct Scope {
    /// The new names of local variables. Each is unique, so that inlined code cannot capture one.
    pub(super) names: BTreeMap<Rc<str>, Rc<str>>,
    /// The number of enclosing blocks and calls.
    pub(super) depth: usize,
    /// True if the statement may run more than once.
    pub(super) repeats: bool,
    /// True within a `for`, whose body the library reads once for each pass.
    pub(super) is_unrolled: bool,
    /// The call that the statement is inlined for.
    pub(super) caller: Option<Caller>,
}

impl Lowering<'_> {
    fn top_level(&mut self, statements: &[Statement]) -> Result<(), QasmError> {
        for statement in statements {
            let start = self.tokens.len();
            self.statement(statement, &mut Scope::default())?;
            self.tokens.splice(start..start, std::mem::take(&mut self.hoisted));
        }
        Ok(())
    }

    pub(super) fn statement(&mut self, statement: &Statement, scope: &mut Scope) -> Result<(), QasmError> {
        let (Statement::Simple(tokens) | Statement::Block { head: tokens, .. }) = statement;
        self.work += tokens.len();
        if self.work > MAX_TOKENS {
            return Err(tokens[0].error("the program is too long once its subroutines are inlined"));
        }
        if scope.depth > MAX_DEPTH {
            return Err(tokens[0]
                .error(format!("more than {MAX_DEPTH} blocks and calls are nested here"))
                .hint("subroutines cannot be recursive; use a loop"));
        }
        match statement {
            Statement::Simple(tokens) => self.simple(tokens, scope),
            Statement::Block { head, body } => self.block(head, body, scope),
        }
    }

    fn simple(&mut self, tokens: &[Token], scope: &mut Scope) -> Result<(), QasmError> {
        match &*tokens[0].text {
            "defcalgrammar" => return Ok(()),
            "extern" => {
                self.externs.extend(tokens.get(1).map(|name| Rc::clone(&name.text)));
                return Ok(());
            }
            "return" => return self.lower_return(tokens, scope),
            "opaque" => return Err(tokens[0].error("an opaque gate has no definition, so it cannot be simulated")),
            _ if tokens[0].is_pragma() => {
                self.write(tokens.to_vec());
                return Ok(());
            }
            _ => {}
        }
        if let Some(declaration) = Declaration::parse(tokens) {
            return self.declare(&declaration, scope);
        }
        if let Some(problem) = self.undeclared_in_measurement(tokens, scope).or_else(|| gates::repeated_operand(tokens))
        {
            return self.tolerate(problem);
        }
        let tokens = self.rewrite(tokens, scope)?;
        self.write_with_calls(tokens, scope)
    }

    fn block(&mut self, head: &[Token], body: &[Statement], scope: &Scope) -> Result<(), QasmError> {
        let keyword = &head[0];
        let mut inner = Scope { depth: scope.depth + 1, ..scope.clone() };
        let head = match &*keyword.text {
            "def" | "gate" if scope.depth > 0 => {
                return Err(keyword.error(format!("a `{}` must be at the top level", keyword.text)));
            }
            "def" => return self.define(head, body),
            "gate" => {
                gates::check_unitary(body)?;
                let mut own: BTreeSet<Rc<str>> = head.iter().skip(2).map(|token| Rc::clone(&token.text)).collect();
                return self.copy_block(head, body, &mut own);
            }
            "for" => self.loop_head(head, &mut inner)?,
            _ => self.rewrite(head, scope)?,
        };
        if keyword.is_any(&["for", "while"]) {
            inner.repeats = true;
            inner.is_unrolled |= keyword.is("for");
            inner.caller = inner.caller.map(Caller::in_loop);
        }
        if keyword.is("while") {
            self.reject_calls(&head, "the condition of a `while`")?;
        }
        let head = self.inline_calls(self.with_wide_comparison(head)?, scope)?;
        self.write(keyword.quote("§ {", &[&head]));
        for statement in body {
            self.statement(statement, &mut inner)?;
        }
        self.close();
        Ok(())
    }

    /// Rewrites `for TYPE NAME in VALUES`, and adds its variable to `scope`.
    fn loop_head(&mut self, head: &[Token], scope: &mut Scope) -> Result<Vec<Token>, QasmError> {
        let at = head.iter().position(|token| token.is("in")).filter(|at| *at > 1);
        let at = at.ok_or_else(|| head[0].error("this `for` has no variable"))?;
        let start = self.rewrite(&head[..at - 1], scope)?;
        let values = self.rewrite(&head[at..], scope)?;
        let variable = self.bind(&head[at - 1], scope);
        Ok(head[0].quote("§ § §", &[&start, &[variable], &values]))
    }

    /// Writes a gate or a block in it. `own` has the gate's own names.
    fn copy_block(&mut self, head: &[Token], body: &[Statement], own: &mut BTreeSet<Rc<str>>) -> Result<(), QasmError> {
        own.extend(head.windows(2).filter(|pair| pair[1].is("in")).map(|pair| Rc::clone(&pair[0].text)));
        let head = if head[0].is("gate") { head.to_vec() } else { self.with_values(head, own)? };
        self.write(head[0].quote("§ {", &[&head]));
        for statement in body {
            match statement {
                Statement::Simple(tokens) => self.write_statement(self.with_values(tokens, own)?),
                Statement::Block { head, body } => self.copy_block(head, body, own)?,
            }
        }
        self.close();
        Ok(())
    }

    /// Replaces global constants by their values, except those that `own` hides. The library's gates see no constants.
    pub(super) fn with_values(&self, tokens: &[Token], own: &BTreeSet<Rc<str>>) -> Result<Vec<Token>, QasmError> {
        let mut result = Vec::new();
        for (at, token) in tokens.iter().enumerate() {
            match self.values.get(&token.text) {
                Some(value) if !own.contains(&token.text) && !is_gate_name(tokens, at) => result
                    .extend(token.quote(" §", &[value]).into_iter().map(|part| Token { at: token.at.clone(), ..part })),
                _ => result.push(token.clone()),
            }
            if self.work + result.len() > MAX_TOKENS {
                return Err(token.error("the program is too long once its constants are filled in"));
            }
        }
        Ok(result)
    }

    /// Returns the error for a `measure A -> B` that names an undeclared register.
    fn undeclared_in_measurement(&self, tokens: &[Token], scope: &Scope) -> Option<QasmError> {
        let arrow = tokens[0].is("measure").then(|| find(tokens, "->"))??;
        let is_declared = |name: &Token| scope.names.contains_key(&name.text) || self.symbols.contains_key(&name.text);
        let mut operands = [tokens.get(1), tokens.get(arrow + 2)].into_iter().flatten();
        let name = operands.find(|name| name.is_name() && !is_declared(name))?;
        Some(name.error(format!("`{}` is not declared", name.text)))
    }

    /// Rejects a faulty statement, or skips it if the file is read leniently.
    fn tolerate(&mut self, problem: QasmError) -> Result<(), QasmError> {
        if !self.file.lenient {
            return Err(problem.hint("fix the line, or skip such lines with --lenient"));
        }
        let message = format!("{}, so this line and any like it are skipped", problem.message);
        if self.warnings.len() < MAX_WARNINGS && self.warnings.iter().all(|warning| warning.message != message) {
            self.warnings.push(QasmError { message, ..problem });
        }
        Ok(())
    }

    /// Gives a local variable a unique name, and returns that.
    pub(super) fn bind(&mut self, name: &Token, scope: &mut Scope) -> Token {
        let unique = self.unique(name);
        scope.names.insert(Rc::clone(&name.text), Rc::clone(&unique.text));
        unique
    }

    /// Generates a unique name. Diagnostics strip the suffix.
    pub(super) fn unique(&mut self, name: &Token) -> Token {
        self.serial += 1;
        name.with(format!("{}{}{}", name.text, super::text::LOCAL_NAME_MARKER, self.serial))
    }

    pub(super) fn write(&mut self, tokens: Vec<Token>) {
        self.work += tokens.len();
        let first = self.tokens.len();
        self.tokens.extend(tokens);
        if let Some(first) = self.tokens.get_mut(first) {
            first.spaced = true;
        }
    }

    pub(super) fn write_statement(&mut self, tokens: Vec<Token>) {
        self.write(tokens);
        self.tokens.extend(self.tokens.last().map(|last| Token { spaced: false, ..last.with(";") }));
    }

    pub(super) fn close(&mut self) {
        self.tokens.extend(self.tokens.last().map(|last| last.with("}")));
    }
}
