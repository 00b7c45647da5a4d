use std::io;

/// An event emitted by the NAR parser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event<'a> {
    /// A directory begins. Its entries follow.
    Directory,
    /// The name of the next entry in the open directory. The entry itself follows.
    Entry(&'a [u8]),
    /// The open directory ends.
    Leave,
    /// A symlink to this target.
    Symlink(&'a [u8]),
    /// A file. Its contents follow.
    Regular {
        /// True if the file is executable.
        executable: bool,
        /// The file's size in bytes.
        size: u64,
        /// The byte offset of its contents in the NAR.
        offset: u64,
    },
    /// The next bytes of the file's contents.
    Contents(&'a [u8]),
}

/// An error parsing a NAR.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid NAR at byte {offset}: {problem}")]
pub struct InvalidNar {
    /// The byte offset of the error.
    pub offset: u64,
    /// The error message.
    pub problem: &'static str,
}

impl From<InvalidNar> for io::Error {
    fn from(error: InvalidNar) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The maximum depth of nested directories.
const MAX_DEPTH: usize = 512;
/// The maximum name length of an entry, in bytes.
const MAX_NAME_LEN: u64 = 255;
/// The maximum target length of a link, in bytes.
const MAX_TARGET_LEN: u64 = 4095;
/// The maximum keyword length of the format, in bytes.
const MAX_KEYWORD_LEN: u64 = 16;

/// A streaming NAR parser that rejects any non-canonical input. It buffers only one name per open directory.
#[derive(Debug)]
pub struct Parser {
    expects: NextToken,
    part: TokenPart,
    /// The partially received length or token.
    text: Vec<u8>,
    /// The last name in each open directory.
    open: Vec<Vec<u8>>,
    executable: bool,
    offset: u64,
}

/// The token that the parser expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextToken {
    Magic,
    Open,
    TypeWord,
    Type,
    RegularWord,
    ExecutableMark,
    ContentsWord,
    Contents,
    TargetWord,
    Target,
    Close,
    Entry,
    EntryOpen,
    NameWord,
    Name,
    NodeWord,
    EntryClose,
    Nothing,
}

/// The part of a token that comes next, with its remaining byte count.
#[derive(Debug, Clone, Copy)]
enum TokenPart {
    Length,
    Text { remaining: u64, padding: u64 },
    Contents { remaining: u64, padding: u64 },
    Padding { remaining: u64 },
}

impl Default for Parser {
    fn default() -> Self {
        Self {
            expects: NextToken::Magic,
            part: TokenPart::Length,
            text: Vec::new(),
            open: Vec::new(),
            executable: false,
            offset: 0,
        }
    }
}

impl Parser {
    /// True if the NAR is complete.
    pub fn is_complete(&self) -> bool {
        self.expects == NextToken::Nothing && matches!(self.part, TokenPart::Length)
    }

    /// Parses the next bytes, and calls `on_event` for everything that they contain.
    ///
    /// # Errors
    /// The bytes are not part of a valid NAR, or `on_event` fails.
    pub fn read(&mut self, mut bytes: &[u8], on_event: &mut impl FnMut(Event<'_>) -> io::Result<()>) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.is_complete() {
                return Err(self.invalid("trailing data"));
            }
            let wanted = match self.part {
                TokenPart::Length => 8 - self.text.len() as u64,
                TokenPart::Text { remaining, .. }
                | TokenPart::Contents { remaining, .. }
                | TokenPart::Padding { remaining } => remaining,
            };
            let taken = usize::try_from(wanted).unwrap_or(usize::MAX).min(bytes.len());
            let (now, rest) = bytes.split_at(taken);
            self.take(now, on_event)?;
            self.offset += taken as u64;
            bytes = rest;
        }
        Ok(())
    }

    fn take(&mut self, now: &[u8], on_event: &mut impl FnMut(Event<'_>) -> io::Result<()>) -> io::Result<()> {
        let taken = now.len() as u64;
        match &mut self.part {
            TokenPart::Length => {
                self.text.extend_from_slice(now);
                if let Ok(length) = <[u8; 8]>::try_from(self.text.as_slice()) {
                    self.text.clear();
                    self.begin(u64::from_le_bytes(length), taken, on_event)?;
                }
            }
            TokenPart::Text { remaining, padding } => {
                self.text.extend_from_slice(now);
                *remaining -= taken;
                if *remaining == 0 {
                    let padding = *padding;
                    self.end_text(padding, on_event)?;
                }
            }
            TokenPart::Contents { remaining, padding } => {
                *remaining -= taken;
                let remaining = *remaining;
                let padding = *padding;
                on_event(Event::Contents(now))?;
                if remaining == 0 {
                    self.pad(padding);
                }
            }
            TokenPart::Padding { remaining } => {
                *remaining -= taken;
                let remaining = *remaining;
                if now.iter().any(|byte| *byte != 0) {
                    return Err(self.invalid("non-zero padding"));
                }
                if remaining == 0 {
                    self.part = TokenPart::Length;
                }
            }
        }
        Ok(())
    }

    /// Handles the length prefix of a token or of file contents.
    fn begin(
        &mut self,
        length: u64,
        taken: u64,
        on_event: &mut impl FnMut(Event<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let padding = length.wrapping_neg() % 8;
        if self.expects == NextToken::Contents {
            self.expects = NextToken::Close;
            let offset = self.offset + taken;
            on_event(Event::Regular { executable: self.executable, size: length, offset })?;
            if length > 0 {
                self.part = TokenPart::Contents { remaining: length, padding };
            }
            return Ok(());
        }
        let longest = match self.expects {
            NextToken::Name => MAX_NAME_LEN,
            NextToken::Target => MAX_TARGET_LEN,
            _ => MAX_KEYWORD_LEN,
        };
        if length > longest {
            return Err(self.invalid("string is too long"));
        }
        self.part = TokenPart::Text { remaining: length, padding };
        if length == 0 { self.end_text(0, on_event) } else { Ok(()) }
    }

    fn end_text(&mut self, padding: u64, on_event: &mut impl FnMut(Event<'_>) -> io::Result<()>) -> io::Result<()> {
        let text = std::mem::take(&mut self.text);
        self.expects = self.accept(&text, on_event)?;
        self.text = text;
        self.text.clear();
        self.pad(padding);
        Ok(())
    }

    fn pad(&mut self, padding: u64) {
        self.part = if padding > 0 { TokenPart::Padding { remaining: padding } } else { TokenPart::Length };
    }

    /// Handles a complete token, and returns the next expected one.
    fn accept(&mut self, text: &[u8], on_event: &mut impl FnMut(Event<'_>) -> io::Result<()>) -> io::Result<NextToken> {
        Ok(match (self.expects, text) {
            (NextToken::Magic, b"nix-archive-1") => NextToken::Open,
            (NextToken::Magic, _) => return Err(self.invalid("bad magic")),
            (NextToken::Open, b"(") => NextToken::TypeWord,
            (NextToken::TypeWord, b"type") => NextToken::Type,
            (NextToken::Type, b"regular") => {
                self.executable = false;
                NextToken::RegularWord
            }
            (NextToken::Type, b"symlink") => NextToken::TargetWord,
            (NextToken::Type, b"directory") => {
                if self.open.len() == MAX_DEPTH {
                    return Err(self.invalid("directory nesting is too deep"));
                }
                self.open.push(Vec::new());
                on_event(Event::Directory)?;
                NextToken::Entry
            }
            (NextToken::RegularWord, b"executable") => NextToken::ExecutableMark,
            (NextToken::ExecutableMark, b"") => {
                self.executable = true;
                NextToken::ContentsWord
            }
            (NextToken::RegularWord | NextToken::ContentsWord, b"contents") => NextToken::Contents,
            (NextToken::TargetWord, b"target") => NextToken::Target,
            (NextToken::Target, target) => {
                if target.is_empty() || target.contains(&0) {
                    return Err(self.invalid("invalid symlink target"));
                }
                on_event(Event::Symlink(target))?;
                NextToken::Close
            }
            (NextToken::Close, b")") => self.close(),
            (NextToken::Entry, b"entry") => NextToken::EntryOpen,
            (NextToken::Entry, b")") => {
                self.open.pop();
                on_event(Event::Leave)?;
                self.close()
            }
            (NextToken::EntryOpen, b"(") => NextToken::NameWord,
            (NextToken::NameWord, b"name") => NextToken::Name,
            (NextToken::Name, name) => {
                self.check_name(name)?;
                on_event(Event::Entry(name))?;
                NextToken::NodeWord
            }
            (NextToken::NodeWord, b"node") => NextToken::Open,
            (NextToken::EntryClose, b")") => NextToken::Entry,
            _ => return Err(self.invalid("unexpected token")),
        })
    }

    /// Ends a node: the root, or an entry of the open directory.
    fn close(&self) -> NextToken {
        if self.open.is_empty() { NextToken::Nothing } else { NextToken::EntryClose }
    }

    fn check_name(&mut self, name: &[u8]) -> io::Result<()> {
        if matches!(name, b"" | b"." | b"..") || name.iter().any(|byte| matches!(byte, b'/' | 0)) {
            return Err(self.invalid("invalid file name"));
        }
        match self.open.last_mut() {
            Some(last) if name > last.as_slice() => *last = name.to_vec(),
            _ => return Err(self.invalid("directory entries are not sorted")),
        }
        Ok(())
    }

    fn invalid(&self, problem: &'static str) -> io::Error {
        InvalidNar { offset: self.offset, problem }.into()
    }
}

#[cfg(test)]
mod tests;
