use std::collections::BTreeMap;

/// An emitted file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// The file's path with `/` as separator, relative to the directory that all files are written to.
    pub path: String,
    /// The file's content.
    pub text: String,
}

impl File {
    pub(crate) fn new(path: impl Into<String>, text: impl Into<String>) -> Self {
        Self { path: path.into(), text: text.into() }
    }
}

/// All emitted files, sorted by path.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tree(BTreeMap<String, String>);

impl Tree {
    /// Returns the text of the file at `path`.
    pub fn get(&self, path: &str) -> Option<&str> {
        self.0.get(path).map(String::as_str)
    }

    /// Iterates over the files as `(path, text)`, sorted by path.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(path, text)| (path.as_str(), text.as_str()))
    }

    /// Returns the number of files.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True if there are no files.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Extend<File> for Tree {
    fn extend<I: IntoIterator<Item = File>>(&mut self, files: I) {
        self.0.extend(files.into_iter().map(|file| (file.path, file.text)));
    }
}
