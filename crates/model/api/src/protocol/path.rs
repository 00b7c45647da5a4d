use std::fmt::{Display, Write};

use crate::Operation;

/// The value of a parameter in a path.
pub type PathValue<'a> = &'a (dyn Display + Sync);

/// The parameters in the path.
impl Operation {
    /// Returns the number of parameters.
    pub const fn parameters(&self) -> usize {
        let path = self.path.as_bytes();
        let mut count = 0;
        let mut at = 0;
        while at < path.len() {
            if path[at] == b'{' {
                count += 1;
            }
            at += 1;
        }
        count
    }

    /// Returns the path of a request, with `values` in the place of the parameters. They are percent-encoded.
    pub fn path_with(&self, values: &[PathValue<'_>]) -> String {
        let mut values = values.iter();
        let mut path = String::new();
        for part in self.path.split('/').skip(1) {
            let value = if part.starts_with('{') { values.next() } else { None };
            path.push('/');
            match value {
                Some(value) => path.push_str(&percent_encode(value)),
                None => path.push_str(part),
            }
        }
        path
    }

    /// Returns the value of a parameter in the path of a request, without decoding it.
    pub fn parameter<'a>(&self, name: &str, path: &'a str) -> Option<&'a str> {
        let is_named = |part: &str| part.strip_prefix('{').and_then(|part| part.strip_suffix('}')) == Some(name);
        let mut pairs = self.path.split('/').zip(path.split('/'));
        pairs.find_map(|(part, value)| is_named(part).then_some(value))
    }
}

/// Encodes a value for the path or the query of a URL. Only letters, digits and `-._~` stay as they are.
pub fn percent_encode(value: &dyn Display) -> String {
    let mut encoded = String::new();
    for byte in value.to_string().bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => encoded.push(byte.into()),
            _ => {
                let _ = write!(encoded, "%{byte:02X}");
            }
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use crate::TypedOperation;
    use crate::operations::{Apply, GetLogs, GetNodeConfig};

    #[test]
    fn values_are_encoded_and_found_again() {
        let logs = GetLogs::OPERATION;
        assert_eq!((Apply::OPERATION.parameters(), logs.parameters()), (0, 2));
        assert_eq!(Apply::OPERATION.path_with(&[]), "/v1/apply");
        let path = logs.path_with(&[&"a b/ü?", &7]);
        assert_eq!(path, "/v1/services/a%20b%2F%C3%BC%3F/replicas/7/logs");
        assert_eq!(logs.parameter("service", &path), Some("a%20b%2F%C3%BC%3F"));
        assert_eq!(logs.parameter("index", &path), Some("7"));
        assert_eq!(logs.parameter("node", &path), None);
        assert_eq!(GetNodeConfig::OPERATION.parameter("node", "/v1/nodes/n1/config"), Some("n1"));
    }
}
