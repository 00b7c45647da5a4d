use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::QasmError;
use super::lexer::{Token, scan};

/// The maximum number of bytes in a file and all that it includes.
const MAX_BYTES: u64 = 16 << 20;

/// The maximum include depth.
const MAX_DEPTH: usize = 16;

/// The files whose gates are built in.
const STANDARD_INCLUDES: [&str; 2] = ["stdgates.inc", "qelib1.inc"];

/// Reads a file as tokens, with those of the included files in the place of each `include`.
pub(super) fn read(path: &Path) -> Result<Vec<Token>, QasmError> {
    let unreadable = |error: io::Error| QasmError::new(path.display(), error.to_string());
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let root = directory.canonicalize().map_err(unreadable)?;
    let mut sources = Sources { root, bytes_left: MAX_BYTES, tokens: Vec::new() };
    let text = sources.text_of(path).map_err(unreadable)?;
    sources.add(path, &text, 0)?;
    Ok(sources.tokens)
}

struct Sources {
    /// The root directory, which includes must not escape.
    root: PathBuf,
    bytes_left: u64,
    tokens: Vec<Token>,
}

impl Sources {
    fn text_of(&mut self, path: &Path) -> io::Result<String> {
        // Opening a pipe would wait forever.
        if !fs::metadata(path)?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let mut bytes = Vec::new();
        fs::File::open(path)?.take(self.bytes_left + 1).read_to_end(&mut bytes)?;
        let too_large =
            || io::Error::other(format!("a program may be at most {} MiB with its includes", MAX_BYTES >> 20));
        self.bytes_left = self.bytes_left.checked_sub(bytes.len() as u64).ok_or_else(too_large)?;
        String::from_utf8(bytes).map_err(|_| io::Error::other("invalid UTF-8"))
    }

    fn add(&mut self, path: &Path, text: &str, depth: usize) -> Result<(), QasmError> {
        let mut tokens = scan(text, &path.display().to_string().into())?.into_iter();
        while let Some(token) = tokens.next() {
            if !token.is("include") {
                self.tokens.push(token);
                continue;
            }
            let name = tokens.next().filter(|name| name.text.starts_with(['"', '\'']));
            let (Some(name), true) = (name, tokens.next().is_some_and(|end| end.is(";"))) else {
                return Err(token.error("invalid include statement").hint("write include \"FILE\";"));
            };
            let name = &name.text[1..name.text.len() - 1];
            if !STANDARD_INCLUDES.contains(&name) {
                self.include(&token, &path.with_file_name("").join(name), depth + 1)?;
            }
        }
        Ok(())
    }

    fn include(&mut self, include: &Token, path: &Path, depth: usize) -> Result<(), QasmError> {
        if depth > MAX_DEPTH {
            return Err(include.error("includes are cyclic or nested too deeply"));
        }
        // One message for both cases, so that it does not tell which files exist outside.
        let Some(real) = path.canonicalize().ok().filter(|real| real.starts_with(&self.root)) else {
            return Err(include
                .error(format!("{} is not a file in the circuit's directory", path.display()))
                .hint("a circuit can include stdgates.inc, qelib1.inc, and the files of its own directory and below"));
        };
        let text = self.text_of(&real).map_err(|error| include.error(format!("{}: {error}", path.display())))?;
        self.add(path, &text, depth)
    }
}
