use std::slice::from_ref;

use super::QasmError;
use super::declarations::Symbol;
use super::lexer::{Token, find, group, items};
use super::lower::{Lowering, Scope};

/// The gates whose inverse has the opposite angle, and whose angle may depend on measurements.
const ROTATIONS: [&str; 6] = ["rx", "ry", "rz", "p", "phase", "rzz"];

/// The maximum number of bits of a register that is compared with a number.
const MAX_COMPARED_BITS: usize = 1 << 16;

impl Lowering<'_> {
    /// Returns a statement or expression with the new names of local variables, and without what the library lacks.
    pub(super) fn rewrite(&self, tokens: &[Token], scope: &Scope) -> Result<Vec<Token>, QasmError> {
        let rename = |(at, token): (usize, &Token)| match scope.names.get(&token.text) {
            Some(name) if !is_gate_name(tokens, at) => token.with(name.clone()),
            _ => token.clone(),
        };
        let tokens = self.resolve_aliases(tokens.iter().enumerate().map(rename).collect())?;
        let tokens = self.insert_width_casts(with_plain_inverse(tokens));
        self.check_angles(&tokens)?;
        let is_assignment = find(&tokens, "=").is_some();
        let mut result = Vec::with_capacity(tokens.len());
        let mut at = 0;
        while let Some(token) = tokens.get(at) {
            at += 1;
            let next = tokens.get(at);
            match (&*token.text, self.symbols.get(&token.text)) {
                // A simulation has no clock, so nothing takes time.
                ("durationof", _) if let Some((_, end)) = group(&tokens, at, "(") => {
                    result.push(token.with("0ns"));
                    at = end;
                }
                ("sizeof", _) if let Some((inside, end)) = group(&tokens, at, "(") => {
                    result.extend(self.size_of(token, inside)?);
                    at = end;
                }
                // The library would invert all 64 bits, after which a flag is always true.
                ("~", _) if self.starts_with_flag(&tokens[at..]) => result.push(token.with("!")),
                (text, _) if let Some(digits) = bit_string(text) => result.push(token.with(format!("0b{digits}"))),
                (_, Some(Symbol::Angle(width))) if !is_assignment && next.is_none_or(|next| !next.is("[")) => {
                    result.extend(token.quote("(tau * uint[§](§) / 2.0 ** (§))", &[width, from_ref(token), width]));
                }
                _ => result.push(token.clone()),
            }
        }
        Ok(result)
    }

    /// True if the first operand is a `bool`, a single bit, or an expression in parentheses that starts with one.
    fn starts_with_flag(&self, tokens: &[Token]) -> bool {
        let start = tokens.iter().take_while(|token| token.is("(")).count();
        let Some(first) = tokens.get(start) else { return false };
        match self.symbols.get(&first.text) {
            Some(Symbol::Flag) => true,
            Some(Symbol::Bits(_)) => group(tokens, start + 1, "[").is_some_and(|(index, _)| find(index, ":").is_none()),
            _ => first.is("bool"),
        }
    }

    /// Returns the value of `sizeof(ARRAY, DIMENSION)`.
    fn size_of(&self, keyword: &Token, arguments: &[Token]) -> Result<Vec<Token>, QasmError> {
        let (array, dimension) = match items(arguments)[..] {
            [[array]] => (Some(array), Some(0)),
            [[array], [dimension]] => (Some(array), dimension.text.parse().ok()),
            _ => (None, None),
        };
        match array.and_then(|array| self.symbols.get(&array.text)).zip(dimension) {
            Some((Symbol::Array(sizes), dimension)) if dimension < sizes.len() => {
                Ok(keyword.quote("(§)", &[&sizes[dimension]]))
            }
            _ => Err(keyword.error("`sizeof` takes the name of an array, and the number of one of its dimensions")),
        }
    }

    /// Rewrites `if (REGISTER == NUMBER)` bit by bit if the number has more than the library's 64 bits.
    pub(super) fn with_wide_comparison(&self, head: Vec<Token>) -> Result<Vec<Token>, QasmError> {
        let [keyword, _, register, first, second, number, _] = &head[..] else { return Ok(head) };
        let is_wide = number.text.bytes().all(|digit| digit.is_ascii_digit()) && number.text.parse::<u64>().is_err();
        let width = match self.symbols.get(&register.text) {
            Some(Symbol::Bits(width)) if is_wide && first.is("=") && second.is("=") && width.len() == 1 => &width[0],
            _ => return Ok(head),
        };
        let Some(width) = width.text.parse().ok().filter(|width| (1..=MAX_COMPARED_BITS).contains(width)) else {
            return Ok(head);
        };
        let bits = binary(&number.text, width).ok_or_else(|| {
            number.error(format!("this number has more than the {width} bits of `{}`", register.text))
        })?;
        Ok(keyword.quote(&format!("§ {}", conjunction(&register.text, &bits, 0)), &[from_ref(keyword)]))
    }
}

/// True if the name at `at` is that of a gate which a statement applies, so that a variable of this name does not hide it.
pub(super) fn is_gate_name(tokens: &[Token], at: usize) -> bool {
    (at == 0 || tokens[at - 1].is("@")) && tokens.get(at + 1).is_some_and(|next| next.is_name() || next.is("("))
}

/// Turns `inv @ rz(ANGLE)` into `rz(-(ANGLE))`, because an angle that depends on measurements can have no modifier.
fn with_plain_inverse(tokens: Vec<Token>) -> Vec<Token> {
    match (&tokens[..], group(&tokens, 3, "(")) {
        ([inverse, at, gate, ..], Some((angle, end))) if inverse.is("inv") && at.is("@") && gate.is_any(&ROTATIONS) => {
            gate.quote("§(-(§)) §", &[from_ref(gate), angle, &tokens[end..]])
        }
        _ => tokens,
    }
}

/// Returns the digits of a string like `"0110"`.
fn bit_string(text: &str) -> Option<&str> {
    let digits = text.strip_prefix('"')?.strip_suffix('"')?;
    (!digits.is_empty() && digits.bytes().all(|digit| b"01_".contains(&digit))).then_some(digits)
}

/// Returns `width` bits of a decimal number, the least significant first; `None` if it has more.
fn binary(decimal: &str, width: usize) -> Option<Vec<bool>> {
    let mut bits = vec![false; width];
    for digit in decimal.trim_start_matches('0').bytes() {
        let mut carry = u32::from(digit - b'0');
        for bit in &mut bits {
            carry += 10 * u32::from(*bit);
            *bit = carry % 2 == 1;
            carry /= 2;
        }
        if carry > 0 {
            return None;
        }
    }
    Some(bits)
}

/// Returns the condition that a register has `bits` from index `first` on. It is a balanced tree, because the library limits
/// the depth of expressions.
fn conjunction(register: &str, bits: &[bool], first: usize) -> String {
    if let [bit] = bits {
        return format!("({}{register}[{first}])", if *bit { "" } else { "!" });
    }
    let (low, high) = bits.split_at(bits.len() / 2);
    format!("({} && {})", conjunction(register, low, first), conjunction(register, high, first + low.len()))
}
