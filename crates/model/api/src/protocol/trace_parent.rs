use std::fmt;
use std::str::FromStr;

/// A span of a trace, as the header `traceparent` names it: <https://www.w3.org/TR/trace-context/#traceparent-header>.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// The ID of the trace; never 0.
    pub trace: u128,
    /// The ID of the span; never 0.
    pub span: u64,
}

impl TraceParent {
    /// The name of the header.
    pub const HEADER: &str = "traceparent";
    /// The name of the environment variable with the same content.
    pub const ENV_VAR: &str = "TRACEPARENT";
    /// The node config response header with the trace contexts of starting replicas: `web/0=00-…-01,web/3=00-…-01`.
    pub const REPLICAS_HEADER: &str = "icefield-traces";
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-01", self.trace, self.span)
    }
}

/// An error from parsing a [`TraceParent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid traceparent")]
pub struct InvalidTraceParent;

impl FromStr for TraceParent {
    type Err = InvalidTraceParent;

    fn from_str(text: &str) -> Result<Self, InvalidTraceParent> {
        let mut parts = text.trim().split('-');
        let mut number = |digits: usize| {
            let part =
                parts.next().filter(|part| part.len() == digits && part.bytes().all(|byte| byte.is_ascii_hexdigit()));
            part.and_then(|part| u128::from_str_radix(part, 16).ok()).ok_or(InvalidTraceParent)
        };
        match (number(2)?, number(32)?, number(16)?, number(2)?) {
            (0..0xff, trace @ 1.., span @ 1.., _) => Ok(Self { trace, span: span as u64 }),
            _ => Err(InvalidTraceParent),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_ids_are_read() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert_eq!(text.parse::<TraceParent>().unwrap().to_string(), text);
        let zero = format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32));
        for wrong in ["", &text[1..], &text[..52], &text.replacen("00", "ff", 1), &text.replace("4b", "+b"), &zero] {
            assert_eq!(wrong.parse::<TraceParent>(), Err(InvalidTraceParent), "{wrong}");
        }
    }
}
