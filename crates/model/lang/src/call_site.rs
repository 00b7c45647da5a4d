use std::rc::Rc;

use starlark::codemap::FileSpan;
use starlark::eval::Evaluator;

/// The source location of a call to a builtin.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct CallSite {
    /// The source span of the call expression.
    pub(crate) call: FileSpan,
    /// The call stack, innermost caller first.
    pub(crate) callers: Vec<FileSpan>,
}

impl CallSite {
    /// Returns the location of the current call, or `None` if no file made the call.
    pub(crate) fn current(eval: &Evaluator<'_, '_, '_>) -> Option<Rc<Self>> {
        let frames = eval.call_stack().into_frames();
        let mut spans = frames.into_iter().rev().filter_map(|frame| frame.location);
        let call = spans.next()?;
        Some(Rc::new(Self { call, callers: spans.collect() }))
    }
}

/// A part of a call, given by the path from the call to that part.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Location {
    pub(crate) site: Rc<CallSite>,
    pub(crate) steps: Vec<Step>,
}

/// A step of a [`Location`]'s path. An empty path means the name of the called function.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// The value of a parameter, which was given by name or by position.
    Parameter { name: &'static str, position: usize },
    /// The name of an argument, whether the function has such a parameter or not.
    Named(String),
    /// The argument at a position.
    Positional(usize),
    /// An item of a list.
    Item(usize),
    /// A key of a dictionary.
    Key(String),
    /// The key of a dictionary's entry, by the entry's position.
    Entry(usize),
    /// The value for a key of a dictionary.
    Value(String),
}

impl Location {
    pub(crate) fn callee(site: &Rc<CallSite>) -> Self {
        Self { site: Rc::clone(site), steps: Vec::new() }
    }

    pub(crate) fn at(site: &Rc<CallSite>, step: Step) -> Self {
        Self { site: Rc::clone(site), steps: vec![step] }
    }
}
