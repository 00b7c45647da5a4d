//! Generates Starlark. To prevent injection, imported text reaches the output only through [`quote`], [`block`], [`comment`] and
//! [`valid_name`].

/// The line width for wrapping lists and comments.
const WIDTH: usize = 100;

/// The arguments of a call, or the entries of a dictionary, each as Starlark source.
#[derive(Default)]
pub struct SourceList(pub Vec<String>);

impl SourceList {
    /// Adds a keyword argument.
    pub fn set(&mut self, name: &str, value: impl std::fmt::Display) {
        self.0.push(format!("{name} = {value}"));
    }

    /// Adds an entry of a dictionary.
    pub fn entry(&mut self, key: &str, value: impl std::fmt::Display) {
        self.0.push(format!("{}: {value}", quote(key)));
    }

    /// Adds a named argument with `items` between `open` and `close`, unless there are no items.
    pub fn group(&mut self, name: &str, open: &str, items: &[String], close: &str) {
        if !items.is_empty() {
            self.set(name, enclose(open, items, close));
        }
    }
}

/// Writes items between brackets: in one line if they fit, otherwise one in each line.
pub fn enclose(open: &str, items: &[String], close: &str) -> String {
    let line = format!("{open}{}{close}", items.join(", "));
    if line.len() <= WIDTH - 10 && !line.contains('\n') { line } else { format!("{open}\n{}{close}", indented(items)) }
}

/// Writes each item in a line of its own, one level deeper.
pub fn indented(items: &[String]) -> String {
    items.iter().map(|item| format!("    {},\n", item.replace('\n', "\n    "))).collect()
}

/// Writes a string literal.
pub fn quote(text: &str) -> String {
    let mut literal = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => literal.extend(['\\', character]),
            '\n' => literal.push_str("\\n"),
            _ if character.is_control() => literal.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => literal.push(character),
        }
    }
    literal + "\""
}

/// Formats a multi-line string literal. It must not be indented.
pub fn block(text: &str) -> String {
    let mut literal = String::from("\"\"\"\\\n");
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let quoted = quote(&character.to_string());
        match (character, characters.peek()) {
            // Only a quote that could end the literal needs its backslash.
            ('\n', _) | ('"', Some(..='!' | '#'..)) => literal.push(character),
            _ => literal.push_str(&quoted[1..quoted.len() - 1]),
        }
    }
    literal + "\"\"\""
}

/// Replaces control characters, and truncates the text for use in a message.
pub fn one_line(text: &str) -> String {
    text.chars().take(400).map(|character| if character.is_control() { ' ' } else { character }).collect()
}

/// Formats a note as a list item in a wrapped comment.
pub fn comment(note: &str) -> String {
    let mut lines = String::new();
    let mut line = String::from("# -");
    for word in note.replace(char::is_control, " ").split_whitespace() {
        if line.len() + word.len() > WIDTH + 15 {
            lines += &(std::mem::replace(&mut line, "#  ".to_owned()) + "\n");
        }
        line.extend([" ", word]);
    }
    lines + &line + "\n"
}

/// Returns the DNS label that is closest to `text`, with room for a suffix.
pub fn valid_name(text: &str) -> String {
    let plain = |character: char| if character.is_ascii_alphanumeric() { character.to_ascii_lowercase() } else { '-' };
    let name: String = text.chars().take(56).map(plain).collect();
    match name.trim_matches('-') {
        "" => "unnamed".to_owned(),
        name => name.to_owned(),
    }
}

/// Returns a valid name that is not taken, by adding a number if necessary.
pub fn unique_name(text: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let base = valid_name(text);
    let mut name = base.clone();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{base}-{number}");
    }
    name
}
