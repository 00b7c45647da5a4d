use std::collections::BTreeMap;

use zeroize::Zeroizing;

use super::ProgramSpec;

/// Linux's size limit for one argument or environment variable, in bytes, including the NUL terminator.
const MAX_ARG_STRLEN: usize = 128 << 10;

/// Explains why the kernel refuses to execute a program with "Argument list too long": it names the largest argument or variable.
pub(super) fn explain(program: &ProgramSpec, secret: &BTreeMap<String, Zeroizing<String>>) -> String {
    let arguments = program.arguments.iter().enumerate().map(|(at, text)| (format!("argument {at}"), text.len() + 1));
    // A variable is passed on as NAME=VALUE.
    let variable = |name: &String, value: &str| (format!("the variable {name}"), name.len() + value.len() + 2);
    let variables = program.environment.iter().map(|(name, value)| variable(name, value));
    let secret = secret.iter().map(|(name, value)| variable(name, value));
    let all: Vec<(String, usize)> = arguments.chain(variables).chain(secret).collect();
    let total: usize = all.iter().map(|(_, size)| size).sum();
    let (largest, size) = all.into_iter().max_by_key(|(_, size)| *size).unwrap_or_default();
    let problem = match size > MAX_ARG_STRLEN {
        true => format!("{largest} has {size} bytes, and Linux allows {MAX_ARG_STRLEN}"),
        false => format!("its arguments and variables have {total} bytes, most of them {largest} ({size} bytes)"),
    };
    format!("{problem}; put the text into a file of the service instead, with file()")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_is_named() {
        let mut program = ProgramSpec {
            program: "/bin/web".into(),
            arguments: vec!["web".into(), "x".repeat(1_000)],
            environment: BTreeMap::from([("RULES".to_owned(), "x".repeat(200_000))]),
            directory: "/".into(),
        };
        let advice = "; put the text into a file of the service instead, with file()";
        let none = BTreeMap::new();
        let expected = format!("the variable RULES has 200007 bytes, and Linux allows 131072{advice}");
        assert_eq!(explain(&program, &none), expected);
        program.environment.clear();
        let expected =
            format!("its arguments and variables have 1005 bytes, most of them argument 1 (1001 bytes){advice}");
        assert_eq!(explain(&program, &none), expected);
    }
}
