//! The syntax of labels.

/// The syntax that [`is_label`] accepts, in words.
pub(super) const LABEL_HELP: &str = "1 to 63 letters, digits, '.', '_', '/' or '-'";

/// True if the text can be the key or value of a label, a taint, or the name of a resource.
pub(crate) fn is_label(text: &str) -> bool {
    (1..=63).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._/-".contains(&b))
}
