//! Search for the statement that is running when a file hits a limit. The interpreter does not report it, and watching
//! every statement would slow down all evaluations. So after hitting a limit, the file runs again with a watcher and
//! with a fraction of the limits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use starlark::codemap::{FileSpan, FileSpanRef};
use starlark::eval::{BeforeStmtFuncDyn, Evaluator};

use crate::module::Modules;
use crate::session::Session;
use crate::source::range;
use crate::{Limits, Loader, SourceSpan};

/// The statement that is currently running.
#[derive(Default)]
pub(crate) struct Watch {
    last: RefCell<Option<FileSpan>>,
}

/// The callback that updates a [`Watch`] before each statement.
pub(crate) struct Watcher(pub(crate) Rc<Watch>);

impl<'e> BeforeStmtFuncDyn<'e> for Watcher {
    fn call<'v>(
        &mut self,
        span: FileSpanRef<'_>,
        _continued: bool,
        _eval: &mut Evaluator<'v, '_, 'e>,
    ) -> starlark::Result<()> {
        let mut last = self.0.last.borrow_mut();
        match last.as_mut() {
            Some(last) if last.file.id() == span.file.id() => last.span = span.span,
            _ => *last = Some(span.to_file_span()),
        }
        Ok(())
    }
}

/// Returns the location that the evaluation of `root` reaches when it has used up a fraction of `limits`.
pub(crate) fn current_location(
    root: &str,
    loader: &dyn Loader,
    vars: &BTreeMap<String, String>,
    limits: &Limits,
) -> Option<SourceSpan> {
    let fraction = Limits { steps: limits.steps / 20, memory: limits.memory / 8, ..*limits };
    let watch = Rc::new(Watch::default());
    let mut session = Session::new(loader, vars, &fraction);
    session.watch = Some(Rc::clone(&watch));
    Modules::new(&session).module(root, None);
    let last = watch.last.take()?;
    if !session.exhausted.get() {
        return None;
    }
    Some(session.source(last.filename())?.place(range(last.span)))
}
