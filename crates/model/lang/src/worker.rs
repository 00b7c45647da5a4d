use std::io::{Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::evaluate::evaluate_for;
use crate::failure::out_of_memory;
use crate::{Diagnostic, DirectoryLoader, Evaluation, LoadError, Loader, Request};

/// The stack size of the evaluation, in bytes. It is enough for any nesting that users write, and unused pages cost nothing.
pub(crate) const STACK: usize = 256 << 20;

/// Runs the worker process: reads a [`Request`] from `input`, evaluates it, and writes the [`Evaluation`] to `output`.
/// Returns the exit status.
///
/// The process has limits that cannot be lifted again, so it must do nothing else.
pub fn worker_main(input: &mut dyn Read, output: &mut dyn Write) -> i32 {
    let mut text = String::new();
    if input.read_to_string(&mut text).is_err() {
        return 2;
    }
    let Ok(request) = serde_json::from_str::<Request>(&text) else { return 2 };
    let evaluation = on_big_stack(request);
    match serde_json::to_writer(&mut *output, &evaluation).map_err(drop).and_then(|()| output.flush().map_err(drop)) {
        Ok(()) => 0,
        Err(()) => 3,
    }
}

/// The files of a request.
struct RequestLoader<'a> {
    request: &'a Request,
    repository: DirectoryLoader,
}

impl Loader for RequestLoader<'_> {
    fn read(&self, path: &str) -> Result<String, LoadError> {
        match self.request.overlay.get(path) {
            Some(text) => Ok(text.clone()),
            None => self.repository.read(&format!("./{}/{path}", self.request.subdirectory)),
        }
    }

    fn subdirectory(&self) -> Option<&str> {
        let path = self.request.subdirectory.as_str();
        if path.is_empty() { None } else { Some(path) }
    }
}

fn on_big_stack(request: Request) -> Evaluation {
    let root = request.root.clone();
    let memory = request.limits.memory;
    let thread = std::thread::Builder::new().stack_size(STACK).spawn(move || {
        let mut repository = request.directory.clone();
        repository.extend(request.subdirectory.split_terminator('/').map(|_| ".."));
        let loader =
            RequestLoader { request: &request, repository: DirectoryLoader::new(repository, request.limits.source) };
        catch_unwind(AssertUnwindSafe(|| {
            evaluate_for(request.team.as_ref(), &request.root, &loader, &request.vars, &request.limits)
        }))
    });
    let panic = match thread.map(std::thread::JoinHandle::join) {
        Ok(Ok(Ok(evaluation))) => return evaluation,
        Ok(Ok(Err(panic)) | Err(panic)) => panic,
        Err(error) => {
            return Evaluation::failed(&root, Diagnostic::error(format!("cannot start the evaluation: {error}")));
        }
    };
    let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let message = message.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
    // If an allocation fails, the interpreter panics, while the standard allocator aborts.
    if ["out of memory", "capacity overflow", "must not exceed"].iter().any(|sign| message.contains(sign)) {
        return Evaluation::failed(&root, out_of_memory(memory));
    }
    let diagnostic = Diagnostic::error(format!("the interpreter failed: {message}"));
    Evaluation::failed(&root, diagnostic.with_help("this is a bug in Icefield; please report it with the file"))
}
