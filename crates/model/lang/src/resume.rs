use std::collections::BTreeSet;

use starlark::environment::Module;
use starlark::syntax::AstModule;

use crate::module::top_level;
use crate::names::assigned;
use crate::source::{Source, dialect};
use crate::value::Placeholder;

/// Returns the rest of the file after the statement that failed with `error`. The names that this statement would have
/// defined get placeholders.
pub(crate) fn remaining_statements(
    source: &Source,
    tree: &AstModule,
    error: &starlark::Error,
    module: &Module<'_>,
) -> Option<AstModule> {
    let frames = error.call_stack().frames.iter().filter_map(|frame| frame.location.as_ref());
    let mut here = frames.chain(error.span()).filter(|location| location.filename() == source.path);
    let failed_at = here.next()?.span.begin();
    let mut failed = None;
    top_level(tree.statement(), &mut |stmt| {
        if (stmt.span.begin()..stmt.span.end()).contains(&failed_at) {
            failed = Some(stmt);
        }
    });
    let failed = failed?;
    let mut names = BTreeSet::new();
    assigned(failed, &mut names);
    for name in names {
        if module.get(name).is_none() {
            module.set(name, Placeholder::alloc(module.heap()));
        }
    }
    // The code that has already run is replaced by blanks, so that the positions of the rest stay the same.
    let end = failed.span.end().get() as usize;
    let (done, rest) = source.text.split_at_checked(end)?;
    let mut text = String::with_capacity(source.text.len());
    for character in done.chars() {
        match character {
            '\n' => text.push('\n'),
            other => text.extend(std::iter::repeat_n(' ', other.len_utf8())),
        }
    }
    text.push_str(rest);
    AstModule::parse(&source.path, text, &dialect()).ok()
}
