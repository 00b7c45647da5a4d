//! Fetches submodules. `git submodule` never runs: a sandbox returns a pack, which is checked like a pushed one.

use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write as _};

use icefield_api::{CommitId, GitUrl};
use icefield_spec::Bytes;

use super::tree::{MAX_TOTAL_SIZE, TreeEntry, corrupt};
use super::{Checkout, GitModule};
use crate::fetcher::GitScript;
use crate::wire::copy_pack;
use crate::{Git, PushError};

/// Prints a pack with the commit `$2` and its files. Old servers offer only refs, so the fallback fetches them all.
const SCRIPT: &str = r#"export GIT_DIR=/tmp/repository
git init --quiet --bare --template=
remote fetch --quiet --no-tags --depth=1 -- "$1" "$2" 2> /dev/null || remote fetch --quiet --tags -- "$1" '+refs/heads/*:refs/heads/*'
if ! git cat-file -e "$2"; then echo "the repository has no commit $2; push it there" >&2; exit 1; fi
git rev-list --objects --max-count=1 "$2" | git pack-objects --quiet --stdout --window=0 --no-reuse-delta
"#;

/// Fetches the submodule at `entry`. Returns `None` if `.gitmodules` says `update = none`.
pub(super) fn fetch(
    checkout: &mut Checkout<'_>,
    parent: &GitModule,
    entry: &TreeEntry,
) -> Result<Option<GitModule>, PushError> {
    let path = entry.path.display();
    let settings = parent.settings(".gitmodules")?;
    let naming = settings.iter().filter(|(_, value)| parent.path.join(value) == entry.path);
    let section = naming.map(|(key, _)| key).find_map(|key| key.strip_suffix(".path"));
    let setting = |name: &str| settings.get(&format!("{}.{name}", section?)).map(String::as_str);
    if setting("update") == Some("none") {
        return Ok(None);
    }
    let Some(written) = setting("url") else {
        return Err(PushError::rejected(format!(
            "{path} is a submodule without a URL in .gitmodules; add it with `git submodule add`, or commit its files"
        )));
    };
    let failed = |error: PushError| {
        PushError::rejected(format!(
            "cannot fetch submodule {path}\n{error}\na private submodule needs `icefield gitops --credentials` and a relative URL; to \
             skip one, set `update = none` in .gitmodules"
        ))
    };
    let url = checkout.fetcher.usable_url(resolve_url(parent.url.as_ref(), written).map_err(failed)?);
    let commit: CommitId = entry.id.parse().map_err(|_| corrupt())?;
    (checkout.notify)(&format!("fetching submodule {path} from {url}"));
    let git = download(checkout, &url, &commit).map_err(failed)?;
    Ok(Some(GitModule { git, commit, path: entry.path.clone(), url: Some(url) }))
}

fn download(checkout: &mut Checkout<'_>, url: &GitUrl, commit: &CommitId) -> Result<Git, PushError> {
    let git = checkout.fetcher.session.new_repository()?;
    let pack = git.directory().join("objects/pack/submodule.pack");
    let store = |output: &mut dyn Read| {
        let mut file = BufWriter::new(File::create(&pack)?);
        copy_pack(&mut BufReader::new(output), &mut file, Bytes::new(MAX_TOTAL_SIZE))?;
        Ok(file.flush()?)
    };
    let script =
        GitScript { text: SCRIPT, url, argument: commit.as_str(), source: git.directory(), what: "fetch the commit" };
    checkout.fetcher.run_with_login(&script, store)?;
    // The pack takes disk space even if few of its files are used.
    checkout.usage.add_file(pack.metadata()?.len())?;
    git.set_shallow(&[commit.clone()].into())?;
    git.index_pack(&pack)?;
    Ok(git)
}

/// Parses the URL of a submodule, which may be relative to that of its superproject.
fn resolve_url(parent: Option<&GitUrl>, written: &str) -> Result<GitUrl, PushError> {
    let parse = |url: &str| url.parse::<GitUrl>().map_err(|error| PushError::rejected(error.to_string()));
    if !written.starts_with("./") && !written.starts_with("../") {
        return parse(written);
    }
    let parent = parent.ok_or_else(|| {
        PushError::rejected(format!("a push has no base for the relative URL {written}; use `git submodule set-url`"))
    })?;
    let (server, path) = crate::fetcher::split_url(parent);
    let mut parts: Vec<&str> = path.split_terminator('/').collect();
    for part in written.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts
                    .pop()
                    .ok_or_else(|| PushError::rejected(format!("{written} leads above the root of {server}")))?;
            }
            name => parts.push(name),
        }
    }
    parse(&format!("{server}{}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_url_stays_on_its_server() {
        let resolve = |parent: &str, written: &str| resolve_url(Some(&parent.parse().unwrap()), written);
        assert_eq!(resolve("https://a.example/o/r.git/", "../t.git").unwrap().as_str(), "https://a.example/o/t.git");
        assert_eq!(resolve("git@a.example:o/r", "../../p/t").unwrap().as_str(), "git@a.example:p/t");
        for bad in ["../../b.example/t", "/etc", "file:///etc", "ext::sh -c x", "-oProxyCommand=x"] {
            assert!(resolve("https://a.example/r", bad).is_err(), "{bad}");
        }
    }
}
