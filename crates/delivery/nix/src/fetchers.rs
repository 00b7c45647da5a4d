//! Detects unpinned fetcher calls, whose result can change while the expression does not.

use rnix::SyntaxKind::{
    NODE_APPLY, NODE_ATTR_SET, NODE_ATTRPATH, NODE_ATTRPATH_VALUE, NODE_HAS_ATTR, NODE_IDENT, NODE_IDENT_PARAM,
    NODE_INHERIT, NODE_PAREN, NODE_PAT_BIND, NODE_PAT_ENTRY, NODE_SELECT, NODE_STRING, TOKEN_IDENT,
    TOKEN_STRING_CONTENT,
};
use rnix::{NodeOrToken, SyntaxNode, SyntaxToken};

/// The built-in fetcher functions.
const FETCHERS: [&str; 7] =
    ["fetchClosure", "fetchGit", "fetchMercurial", "fetchTarball", "fetchTree", "fetchurl", "getFlake"];

/// The `fetchTree` types whose `rev` Nix verifies. For other types it is only informational.
const REPOSITORIES: [&str; 4] = ["git", "github", "gitlab", "sourcehut"];

/// Returns the first fetcher in the expression `root` that may give another result next time. Each call is judged by its own arguments. A
/// fetcher whose arguments are not written out alongside it counts as unpinned.
pub(crate) fn find_unpinned_fetcher(root: &SyntaxNode) -> Option<String> {
    let tokens = root.descendants_with_tokens().filter_map(NodeOrToken::into_token);
    let mut fetchers = tokens.filter(|token| token.kind() == TOKEN_IDENT && FETCHERS.contains(&token.text()));
    let found = fetchers.find(|token| !is_binding_or_attr_test(token) && !is_pinned(token))?;
    Some(found.text().to_owned())
}

/// True if the token is only a binding name or an attribute test, not a use.
fn is_binding_or_attr_test(token: &SyntaxToken) -> bool {
    let Some(ident) = token.parent().filter(|node| node.kind() == NODE_IDENT) else { return false };
    let Some(parent) = ident.parent() else { return false };
    match parent.kind() {
        NODE_INHERIT | NODE_IDENT_PARAM | NODE_PAT_BIND => true,
        // The second part of an entry is its default value.
        NODE_PAT_ENTRY => parent.first_child().as_ref() == Some(&ident),
        NODE_ATTRPATH => parent.parent().is_some_and(|path| matches!(path.kind(), NODE_ATTRPATH_VALUE | NODE_HAS_ATTR)),
        _ => false,
    }
}

/// True if the fetcher is called with arguments that determine the result.
fn is_pinned(fetcher: &SyntaxToken) -> bool {
    let Some(arguments) = arguments(fetcher) else { return false };
    let has = |name: &str| has_argument(&arguments, name);
    match fetcher.text() {
        "fetchurl" | "fetchTarball" => has("sha256") || has("hash"),
        "fetchGit" => has("rev") || has("narHash"),
        // The revision can also be the name of a branch.
        "fetchMercurial" => text_argument(&arguments, "rev").is_some_and(|rev| is_commit(&rev)),
        "fetchTree" => {
            let is_repository =
                || text_argument(&arguments, "type").is_some_and(|kind| REPOSITORIES.contains(&kind.as_str()));
            has("narHash") || has("rev") && is_repository()
        }
        _ => false,
    }
}

/// Returns the set of arguments that a function is called with, as in `fetchGit { … }` and `builtins.fetchGit { … }`.
fn arguments(function: &SyntaxToken) -> Option<SyntaxNode> {
    let ident = function.parent()?;
    let mut function = ident.clone();
    if let Some(path) = ident.parent().filter(|parent| parent.kind() == NODE_ATTRPATH) {
        // In `fetchurl.override`, the function is another one.
        if path.last_child()? != ident {
            return None;
        }
        function = path.parent().filter(|select| select.kind() == NODE_SELECT)?;
    }
    while let Some(parenthesis) = function.parent().filter(|parent| parent.kind() == NODE_PAREN) {
        function = parenthesis;
    }
    let call = function.parent().filter(|parent| parent.kind() == NODE_APPLY)?;
    if call.first_child()? != function {
        return None;
    }
    let mut argument = call.last_child()?;
    while argument.kind() == NODE_PAREN {
        argument = argument.first_child()?;
    }
    (argument.kind() == NODE_ATTR_SET).then_some(argument)
}

/// True if the set `arguments` has an entry `name`, either with a value or inherited.
fn has_argument(arguments: &SyntaxNode, name: &str) -> bool {
    let is_inherited = |entry: SyntaxNode| {
        entry.kind() == NODE_INHERIT && entry.children().any(|ident| ident.kind() == NODE_IDENT && ident.text() == name)
    };
    value(arguments, name).is_some() || arguments.children().any(is_inherited)
}

/// Returns the value of the argument `name` if it is plain text.
fn text_argument(arguments: &SyntaxNode, name: &str) -> Option<String> {
    let string = value(arguments, name).filter(|value| value.kind() == NODE_STRING)?;
    // Interpolations are child nodes of the string.
    if string.first_child().is_some() {
        return None;
    }
    let content = string.children_with_tokens().filter_map(NodeOrToken::into_token);
    Some(content.filter(|token| token.kind() == TOKEN_STRING_CONTENT).map(|token| token.text().to_owned()).collect())
}

/// Returns the value that is written for the argument `name`.
fn value(arguments: &SyntaxNode, name: &str) -> Option<SyntaxNode> {
    let entries = arguments.children().filter(|entry| entry.kind() == NODE_ATTRPATH_VALUE);
    let mut named = entries.filter(|entry| entry.first_child().is_some_and(|path| path.text() == name));
    named.next()?.last_child()
}

/// True if `text` is the full hash of a commit.
fn is_commit(text: &str) -> bool {
    text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Option<String> {
        find_unpinned_fetcher(&rnix::Root::parse(text).syntax())
    }

    #[test]
    fn every_call_is_judged_by_its_own_arguments() {
        let commit = "a".repeat(40);
        for pinned in [
            "builtins.fetchGit { url = \"https://x\"; rev = \"0\"; }",
            "(builtins.fetchTarball) ({ url = x; sha256 = y; })",
            "let inherit (builtins) fetchGit; in fetchGit { inherit (source) url rev; }",
            "{ stdenv, fetchurl }: stdenv.mkDerivation { src = fetchurl { url = x; hash = y; }; }",
            "with builtins; fetchTree { type = \"github\"; owner = \"o\"; repo = \"r\"; rev = \"0\"; }",
            "fetchTree { type = \"tarball\"; url = x; narHash = y; }",
            &format!("fetchMercurial {{ url = x; rev = \"{commit}\"; }}"),
            "if builtins ? fetchTree then 1 else 2",
            "{ fetchGit = 1; }",
        ] {
            assert_eq!(found(pinned), None, "{pinned}");
        }
        for (find_unpinned_fetcher, fetcher) in [
            ("[ (fetchGit { url = x; rev = y; }) (builtins.fetchGit { url = x; }) ]", "fetchGit"),
            ("{ rev = 1; hash = 2; sha256 = 3; src = fetchTarball x; }", "fetchTarball"),
            ("fetchurl { url = x; } { sha256 = y; }", "fetchurl"),
            ("fetchGit ({ url = x; } // { rev = y; })", "fetchGit"),
            ("let fetch = builtins.fetchGit; in fetch { url = x; rev = y; }", "fetchGit"),
            ("map fetchGit [ { rev = x; } ]", "fetchGit"),
            ("{ fetch ? fetchurl }: fetch { hash = x; }", "fetchurl"),
            ("fetchMercurial { url = x; rev = \"default\"; }", "fetchMercurial"),
            ("fetchTree { type = \"path\"; path = x; rev = y; }", "fetchTree"),
            ("fetchTree { type = \"git${x}\"; rev = y; }", "fetchTree"),
            ("getFlake \"github:o/r\"", "getFlake"),
            ("fetchGit {", "fetchGit"),
        ] {
            assert_eq!(found(find_unpinned_fetcher).as_deref(), Some(fetcher), "{find_unpinned_fetcher}");
        }
    }
}
