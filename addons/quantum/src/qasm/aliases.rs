//! Aliases in `for` loops. The library never forgets an alias, so it rejects a `let` in the second pass. Such aliases are replaced by what
//! they stand for, with their bounds in variables:
//!
//! ```text
//! let pair = q[i:i + 1]; x pair[1];   →   int a = i; int s = 1; int b = i + 1; x q[a + s * 1];
//! ```

use std::rc::Rc;
use std::slice::from_ref;

use super::QasmError;
use super::declarations::Symbol;
use super::lexer::{Token, find, group, items};
use super::lower::{Lowering, Scope};

/// The offset added to an out-of-bounds alias index, so that it is also out of bounds for the register.
pub(super) const OUT_OF_BOUNDS_OFFSET: usize = 1 << 30;

/// The maximum number of tokens in a statement once its aliases are replaced.
const MAX_LEN: usize = 1 << 20;

/// A slice of a register.
#[derive(Debug, Clone)]
pub(super) struct Alias {
    register: Token,
    /// The index expression for the whole slice.
    whole: Vec<Token>,
    length: Vec<Token>,
    positions: Positions,
}

/// The positions of an alias in its register, as variables.
#[derive(Debug, Clone)]
enum Positions {
    Range { first: Token, step: Token },
    Set(Vec<Token>),
}

impl Alias {
    /// Returns the expression for the position of the alias's element `index` in the register.
    fn position(&self, index: &[Token]) -> Vec<Token> {
        let at = &self.register;
        let length = &self.length[..];
        let own = at.quote("(((§) + §) % §)", &[index, length, length]);
        let inside = match &self.positions {
            Positions::Range { first, step } => at.quote("§ + § * §", &[from_ref(first), from_ref(step), &own]),
            Positions::Set(members) => {
                let term =
                    |(number, member)| at.quote(&format!(" + § * int(§ == {number})"), &[from_ref(member), &own]);
                [at.with("0")].into_iter().chain(members.iter().enumerate().flat_map(term)).collect()
            }
        };
        at.quote(
            &format!("§ + {OUT_OF_BOUNDS_OFFSET} * int((§) >= § || (§) < -§)"),
            &[&inside, index, length, index, length],
        )
    }

    /// Returns the part of the register that `ALIAS[index]` stands for, as it is written between brackets.
    fn select(&self, at: &Token, index: &[Token]) -> Result<Vec<Token>, QasmError> {
        if let Some((members, _)) = group(index, 0, "{") {
            let members: Vec<_> = items(members).into_iter().map(|member| self.position(member)).collect();
            return Ok(at.quote("{§}", &[&members.join(&at.with(","))]));
        }
        match (range(index), &self.positions) {
            (None, _) => Ok(self.position(index)),
            (Some([first, own, last]), Positions::Range { step, .. }) => {
                Ok(at.quote("§:§ * (§):§", &[&self.position(&first), from_ref(step), &own, &self.position(&last)]))
            }
            (Some(_), Positions::Set(_)) => Err(at.error("a slice of a set of qubits is not supported in a `for`")),
        }
    }
}

/// Splits `FIRST:STEP:LAST` or `FIRST:LAST`. Returns `None` for a single index.
fn range(index: &[Token]) -> Option<[Vec<Token>; 3]> {
    let colon = find(index, ":")?;
    let first = index[..colon].to_vec();
    let rest = &index[colon + 1..];
    Some(match find(rest, ":") {
        Some(colon) => [first, rest[..colon].to_vec(), rest[colon + 1..].to_vec()],
        None => [first, vec![index[colon].with("1")], rest.to_vec()],
    })
}

impl Lowering<'_> {
    /// Declares a local alias for rewritten operands, and returns its new name.
    pub(super) fn alias(&mut self, name: &Token, operands: &[Token], scope: &mut Scope) -> Token {
        let at = &operands[0];
        if let [register] = operands
            && register.is_name()
        {
            scope.names.insert(Rc::clone(&name.text), Rc::clone(&register.text));
            return register.clone();
        }
        let unique = Token { at: at.at.clone(), ..self.bind(name, scope) };
        match (operands, group(operands, 1, "[")) {
            ([dollar, _], _) if dollar.is("$") && scope.is_unrolled => {
                self.physical.insert(Rc::clone(&unique.text), operands.to_vec());
            }
            (_, Some((index, end))) if end == operands.len() && !index.is_empty() && scope.is_unrolled => {
                let alias = self.part_of(at, index);
                // This has the library check the bounds, even if the alias is never used.
                if matches!(self.symbols.get(&at.text), Some(Symbol::Qubits(_))) {
                    self.write(at.quote("nop §;", &[operands]));
                }
                self.aliases.insert(Rc::clone(&unique.text), alias);
            }
            _ => self.write(at.quote("let § = §;", &[from_ref(&unique), operands])),
        }
        unique
    }

    /// Writes the variables for the part `index` of a register.
    fn part_of(&mut self, register: &Token, index: &[Token]) -> Alias {
        let width = match self.symbols.get(&register.text) {
            Some(Symbol::Qubits(width) | Symbol::Bits(width)) => width.clone(),
            _ => vec![register.with("0")],
        };
        let mut variable = |template: &str, parts: &[&[Token]]| {
            let name = self.unique(&register.with("index"));
            self.write(register.quote("int § = §;", &[from_ref(&name), &register.quote(template, parts)]));
            name
        };
        let mut position = |index: &[Token]| variable("(§) + (§) * int((§) < 0)", &[index, &width, index]);
        let register = register.clone();
        if let Some((members, _)) = group(index, 0, "{") {
            let members: Vec<Token> = items(members).into_iter().map(position).collect();
            let list = members.iter().map(|member| vec![member.clone()]).collect::<Vec<_>>().join(&register.with(","));
            let whole = register.quote("{§}", &[&list]);
            let length = vec![register.with(members.len().to_string())];
            return Alias { register, whole, length, positions: Positions::Set(members) };
        }
        let Some([first, step, last]) = range(index) else {
            let first = position(index);
            let one = register.with("1");
            return Alias {
                register,
                whole: vec![first.clone()],
                length: vec![one.clone()],
                positions: Positions::Range { first, step: one },
            };
        };
        let first = position(&first);
        let last = position(&last);
        let step = variable("§", &[&step]);
        let [a, s, b] = [&first, &step, &last].map(from_ref);
        let whole = register.quote("§:§:§", &[a, s, b]);
        let length = register.quote("((§ - §) / § + 1)", &[b, a, s]);
        Alias { register, whole, length, positions: Positions::Range { first, step } }
    }

    /// Returns the check that an alias has `width` qubits, as an operand that is one qubit only if it does.
    pub(super) fn width_check(&self, alias: &Token, width: &[Token]) -> Result<Vec<Token>, QasmError> {
        match self.aliases.get(&alias.text) {
            Some(own) => {
                self.resolve_aliases(alias.quote(
                    &format!("§[{OUT_OF_BOUNDS_OFFSET} * int((§) != §)]"),
                    &[from_ref(alias), width, &own.length],
                ))
            }
            None if self.physical.contains_key(&alias.text) => self.resolve_aliases(vec![alias.clone()]),
            // The slice from the last declared qubit to the last given one.
            None => Ok(alias.quote("§[(§) - 1:-1]", &[from_ref(alias), width])),
        }
    }

    /// Replaces each alias that the library does not know by its part of a register.
    pub(super) fn resolve_aliases(&self, mut tokens: Vec<Token>) -> Result<Vec<Token>, QasmError> {
        // From the end, so that an index has no aliases left when it is copied.
        for at in (0..tokens.len()).rev() {
            let name = &tokens[at];
            let (replacement, end) = match (self.aliases.get(&name.text), group(&tokens, at + 1, "[")) {
                (None, _) if let Some(qubit) = self.physical.get(&name.text) => (name.quote("§", &[qubit]), at + 1),
                (None, _) => continue,
                (Some(alias), None) => (name.quote("§[§]", &[from_ref(&alias.register), &alias.whole]), at + 1),
                (Some(alias), Some((index, end))) => {
                    (name.quote("§[§]", &[from_ref(&alias.register), &alias.select(name, index)?]), end)
                }
            };
            if tokens.len() + replacement.len() > MAX_LEN {
                return Err(name.error("this statement is too long once its aliases are replaced"));
            }
            let place = name.at.clone();
            tokens.splice(at..end, replacement.into_iter().map(|token| Token { at: place.clone(), ..token }));
        }
        Ok(tokens)
    }
}
