use std::collections::BTreeSet;

use super::QasmError;
use super::lexer::{Token, find, items, to_source};
use super::statement::Statement;

/// The gates of `qelib1.inc` that the library lacks.
const DEFINITIONS: [(&str, &str); 4] = [
    ("cu1", "gate cu1(a) c, t { cp(a) c, t; }"),
    ("cu3", "gate cu3(a, b, d) c, t { cu(a, b, d, 0) c, t; }"),
    ("u0", "gate u0(a) t { id t; }"),
    ("c3sqrtx", "gate c3sqrtx a, b, c, t { ctrl(3) @ sx a, b, c, t; }"),
];

/// Returns the definitions of the gates of `qelib1.inc` that a program uses, and that neither it nor the library defines.
pub(super) fn missing_definitions(statements: &[Statement]) -> Vec<Token> {
    let mut first_uses: [Option<&Token>; DEFINITIONS.len()] = Default::default();
    let mut defined = BTreeSet::new();
    Statement::walk(statements, &mut |tokens| {
        if let Some(name) = tokens.get(1)
            && tokens[0].is_any(&["gate", "def"])
        {
            defined.insert(&*name.text);
        }
        for ((name, _), first_use) in DEFINITIONS.iter().zip(&mut first_uses) {
            let applies = |at: &usize| tokens[*at].is(name) && (*at == 0 || tokens[at - 1].is("@"));
            *first_use = first_use.or_else(|| (0..tokens.len()).find(applies).map(|at| &tokens[at]));
        }
    });
    let missing = DEFINITIONS.iter().zip(first_uses).filter(|((name, _), _)| !defined.contains(name));
    missing.filter_map(|((_, definition), first_use)| Some(first_use?.quote(definition, &[]))).flatten().collect()
}

/// Rejects the body of a gate that measures, resets, or names a qubit twice.
pub(super) fn check_unitary(body: &[Statement]) -> Result<(), QasmError> {
    let mut problem = None;
    Statement::walk(body, &mut |tokens| {
        let irreversible = tokens.iter().find(|token| token.is_any(&["measure", "reset"])).map(|token| {
            token.error(format!("a gate must be unitary, and `{}` is not", token.text)).hint(
                "move it out of the gate, or write a `def`; if Qiskit wrote the file, transpile before you export",
            )
        });
        problem = problem.take().or(irreversible).or_else(|| repeated_operand(tokens));
    });
    problem.map_or(Ok(()), Err)
}

/// Returns the error for a gate that is applied to the same qubit twice, as in `cx q[0], q[0]`.
pub(super) fn repeated_operand(tokens: &[Token]) -> Option<QasmError> {
    let mut operands = items(tokens);
    if operands.len() < 2 || tokens[0].is_any(&["barrier", "delay", "nop"]) || find(tokens, "=").is_some() {
        return None;
    }
    // The first part also has the gate. Its operand begins with the last name that is not in brackets.
    let head = operands[0];
    let name = find(head, "[").unwrap_or(head.len()).checked_sub(1)?;
    operands[0] = &head[name - usize::from(name > 0 && head[name - 1].is("$"))..];
    let mut seen = BTreeSet::new();
    let repeated = operands.into_iter().find(|operand| !seen.insert(to_source(operand)))?;
    Some(repeated[0].error(format!("a gate on {} and itself is not unitary", to_source(repeated))))
}
