//! Fetches the content of files in Git LFS, with `git lfs` in a sandbox.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use icefield_api::GitUrl;
use icefield_command::format::count;

use super::tree::PathSet;
use super::{Checkout, GitModule};
use crate::fetcher::GitScript;
use crate::{PushError, remove_tree};

/// The response to a client that uploads Git LFS content, or pushes pointers without saying where the content is.
pub const NO_LFS_SERVER: &str = "Icefield does not store Git LFS content. Commit the URL of your LFS server (`git config -f .lfsconfig \
                                 lfs.url URL`), or use `icefield gitops`. To deploy without those files, commit their paths \
                                 (`git config -f .lfsconfig lfs.fetchexclude PATH,PATH`), and push with --no-verify";

/// Prints the content for each pointer in `/source`, in the order of their names. `$2` is the config key for the URL. Git LFS verifies the
/// hashes. It can only fetch the files of a commit, so the script creates one.
const SCRIPT: &str = r#"if ! command -v git-lfs > /dev/null; then echo 'the server lacks git-lfs (Debian: apt install git-lfs)' >&2; exit 1; fi
export GIT_DIR=/tmp/repository
git init --quiet --bare --template=
git config remote.origin.url "$1"
git config "$2" "$1"
git config lfs.storage /work/lfs
git config lfs.transfer.maxretries 2
git --work-tree=/source add --all
commit=$(git -c user.name=Icefield -c user.email=icefield@localhost commit-tree -m pointers "$(git write-tree)")
git update-ref HEAD "$commit"
remote lfs fetch origin "$commit" > /dev/null
find /source -type f | sort | xargs sed -En 's|^oid sha256:((..)(..).*)|/work/lfs/objects/\2/\3/\1|p' | xargs cat 2> /dev/null ||
  { echo 'the LFS server lacks some of it; upload it with `git lfs push --all`' >&2; exit 1; }
"#;

/// The current version of the pointer format, followed by its earlier names.
const VERSIONS: [&str; 3] =
    ["https://git-lfs.github.com/spec/v1", "https://hawser.github.com/spec/v1", "http://git-media.io/v/2"];

/// A file whose content is in Git LFS.
#[derive(Debug)]
pub(super) struct LfsPointer {
    path: PathBuf,
    sha256: String,
    /// The size of the content, in bytes.
    pub(super) size: u64,
}

impl LfsPointer {
    /// The number of bytes at the start of a file in which Git LFS looks for a pointer.
    pub(super) const HEAD_SIZE: u64 = 1_024;

    /// Parses the head of the file at `path`. Returns `None` if it is no pointer. `.gitattributes` is often out of date, and so ignored.
    ///
    /// # Errors
    /// The file begins like a pointer, but is malformed or needs an extension.
    pub(super) fn parse(path: &Path, content: &[u8]) -> Result<Option<Self>, PushError> {
        let text = String::from_utf8_lossy(content);
        let words: Vec<&str> = text.split_whitespace().collect();
        let ["version", version, fields @ ..] = words.as_slice() else { return Ok(None) };
        if !VERSIONS.contains(version) {
            return Ok(None);
        }
        if let ["oid", oid, "size", size] = fields
            && let Some(sha256) = oid.strip_prefix("sha256:")
            && sha256.len() == 64
            && sha256.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            && let Ok(size) = size.parse()
        {
            return Ok(Some(Self { path: path.to_owned(), sha256: sha256.to_owned(), size }));
        }
        Err(PushError::rejected("its Git LFS pointer is malformed or uses an extension; commit the file again"))
    }
}

/// Deletes the files that a pushed commit names in `lfs.fetchexclude`, and returns the other pointers.
///
/// Wildcards match nothing: projects commit `*` to speed up clones, and still need their files in a release.
pub(super) fn remove_excluded(
    checkout: &Checkout<'_>,
    module: &GitModule,
    pointers: Vec<LfsPointer>,
) -> Result<Vec<LfsPointer>, PushError> {
    if pointers.is_empty() || module.url.is_some() {
        return Ok(pointers);
    }
    let settings = module.settings(".lfsconfig")?;
    let Some(list) = settings.get("lfs.fetchexclude") else { return Ok(pointers) };
    let paths = list.split(',').map(|path| path.trim().trim_matches('/')).filter(|path| !path.is_empty());
    let paths = PathSet(paths.map(PathBuf::from).collect());
    let (excluded, needed): (Vec<_>, Vec<_>) = pointers.into_iter().partition(|pointer| paths.covers(&pointer.path));
    for pointer in &excluded {
        fs::remove_file(checkout.root().join(&pointer.path))?;
    }
    if let Some(first) = excluded.first() {
        let files = count(excluded.len() as u64, "Git LFS file");
        (checkout.notify)(&format!("! lfs.fetchexclude leaves out {files}, such as {}", first.path.display()));
    }
    Ok(needed)
}

/// Fills the files of `pointers` from the server in `.lfsconfig`, or else from the one that `module` was fetched from.
pub(super) fn fetch(checkout: &Checkout<'_>, module: &GitModule, pointers: &[LfsPointer]) -> Result<(), PushError> {
    let Some(first) = pointers.first() else { return Ok(()) };
    let settings = module.settings(".lfsconfig")?;
    let configured = settings.get("lfs.url").or_else(|| settings.get("remote.origin.lfsurl"));
    let (key, url) = match (configured, &module.url) {
        (Some(url), _) => {
            let url = url.parse::<GitUrl>();
            (
                "lfs.url",
                url.map_err(|error| PushError::rejected(format!("invalid Git LFS URL in .lfsconfig: {error}")))?,
            )
        }
        (None, Some(url)) => ("remote.origin.url", url.clone()),
        (None, None) => {
            return Err(PushError::rejected(format!("{} is a Git LFS pointer\n{NO_LFS_SERVER}", first.path.display())));
        }
    };
    (checkout.notify)(&format!("fetching {} from {url}", count(pointers.len() as u64, "Git LFS file")));
    let source = checkout.fetcher.session.new_path("pointers");
    fs::create_dir(&source)?;
    for (index, LfsPointer { sha256, size, .. }) in pointers.iter().enumerate() {
        let text = format!("version {}\noid sha256:{sha256}\nsize {size}\n", VERSIONS[0]);
        fs::write(source.join(format!("{index:08}")), text)?;
    }
    let root = checkout.root();
    let script = GitScript { text: SCRIPT, url: &url, argument: key, source: &source, what: "download the content" };
    let fetched = checkout.fetcher.run_with_login(&script, |output| fill(root, pointers, output));
    remove_tree(&source);
    fetched.map_err(|error| {
        PushError::rejected(format!("cannot fetch the Git LFS files, such as {}\n{error}", first.path.display()))
    })
}

fn fill(root: &Path, pointers: &[LfsPointer], contents: &mut dyn Read) -> Result<(), PushError> {
    let mismatch = || PushError::rejected("the content does not have the size that its pointer states");
    for pointer in pointers {
        let mut file = File::options().write(true).open(root.join(&pointer.path))?;
        if io::copy(&mut Read::take(&mut *contents, pointer.size), &mut file)? != pointer.size {
            return Err(mismatch());
        }
    }
    if contents.read(&mut [0])? == 0 { Ok(()) } else { Err(mismatch()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_pointer_passes_as_content() {
        let parse = |text: &str| LfsPointer::parse(Path::new("logo.png"), text.as_bytes());
        let pointer = format!("version {}\noid sha256:{}\nsize 12\n", VERSIONS[0], "a".repeat(64));
        for text in [pointer.clone(), pointer.replace('\n', "\r\n"), pointer.replace("git-lfs", "hawser")] {
            assert_eq!(parse(&text).unwrap().unwrap().size, 12);
        }
        for (from, to) in
            [("oid", "<<<<<<< HEAD\noid"), ("oid", "ext-0-x sha256:0\noid"), (":aaa", ":../"), ("12", "-1")]
        {
            assert!(parse(&pointer.replace(from, to)).is_err(), "{to}");
        }
        for text in ["", "version 2", &format!("A pointer looks like this:\n{pointer}")] {
            assert!(parse(text).unwrap().is_none());
        }
    }
}
