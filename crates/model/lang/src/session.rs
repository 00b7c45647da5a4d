use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use starlark::PrintHandler;

use crate::call_site::CallSite;
use crate::component::Component;
use crate::declarations::Declarations;
use crate::loader::{InvalidPath, ResolvePath, check_text, relative_to, resolve_directory};
use crate::report::{Report, Reports};
use crate::source::Source;
use crate::watch::Watch;
use crate::{Diagnostic, LIBRARY_PREFIX, Limits, LoadError, Loader, TeamContext, library_file};

/// The inputs of an evaluation, and everything it collects over all its files.
pub(crate) struct Session<'a> {
    pub(crate) loader: &'a dyn Loader,
    pub(crate) vars: &'a BTreeMap<String, String>,
    pub(crate) limits: &'a Limits,
    /// The team context; `None` when evaluating a whole cluster's file.
    pub(crate) team: Option<&'a TeamContext>,
    pub(crate) sources: RefCell<BTreeMap<String, Rc<Source>>>,
    /// Every file that was requested, readable or not, in order.
    pub(crate) files: RefCell<Vec<String>>,
    /// See [`crate::Evaluation::shared_paths`].
    pub(crate) shared_paths: RefCell<BTreeSet<String>>,
    pub(crate) reports: RefCell<Reports>,
    /// Diagnostics whose location is already known.
    pub(crate) diagnostics: RefCell<Vec<Diagnostic>>,
    pub(crate) declarations: RefCell<Declarations>,
    pub(crate) notes: RefCell<Vec<String>>,
    /// The variables that the files read with var().
    pub(crate) read_vars: RefCell<BTreeSet<String>>,
    /// The number of steps so far.
    pub(crate) steps: Cell<u64>,
    /// True if a limit was hit, so that nothing more may run.
    pub(crate) exhausted: Cell<bool>,
    /// True once a file has made a reference for Terraform.
    pub(crate) has_references: Cell<bool>,
    /// The record of the current statement, if it is needed.
    pub(crate) watch: Option<Rc<Watch>>,
    components: RefCell<Vec<(Component, Rc<CallSite>)>>,
}

impl<'a> Session<'a> {
    const MAX_NOTES: usize = 1_000;

    pub(crate) fn new(loader: &'a dyn Loader, vars: &'a BTreeMap<String, String>, limits: &'a Limits) -> Self {
        Self {
            loader,
            vars,
            limits,
            team: None,
            sources: RefCell::default(),
            files: RefCell::default(),
            shared_paths: RefCell::default(),
            reports: RefCell::default(),
            diagnostics: RefCell::default(),
            declarations: RefCell::default(),
            notes: RefCell::default(),
            read_vars: RefCell::default(),
            steps: Cell::new(0),
            exhausted: Cell::new(false),
            has_references: Cell::new(false),
            watch: None,
            components: RefCell::default(),
        }
    }

    pub(crate) fn report(&self, report: Report) {
        self.reports.borrow_mut().push(report);
    }

    pub(crate) fn diagnose(&self, diagnostic: Diagnostic) {
        self.diagnostics.borrow_mut().push(diagnostic);
    }

    pub(crate) fn source(&self, path: &str) -> Option<Rc<Source>> {
        self.sources.borrow().get(path).cloned()
    }

    /// Calls `resolve`, but lets the path lead anywhere in the project's repository. The result may begin with `..`.
    pub(crate) fn locate(&self, resolve: ResolvePath, from: &str, path: &str) -> Result<String, InvalidPath> {
        let Some(subdirectory) = self.loader.subdirectory() else { return resolve(from, path) };
        if path.starts_with(LIBRARY_PREFIX) {
            return resolve(from, path);
        }
        let from = resolve_directory("", &format!("{subdirectory}/{from}"))?;
        let in_repository = resolve(&from, path)?;
        let in_project = relative_to(subdirectory, &in_repository);
        if in_project.split('/').next() == Some("..") {
            self.shared_paths.borrow_mut().insert(in_repository);
        }
        Ok(in_project)
    }

    /// Returns the text of a file of the project or of the library.
    pub(crate) fn read(&self, path: &str) -> Result<String, LoadError> {
        if let Some(name) = path.strip_prefix(LIBRARY_PREFIX) {
            return library_file(name).map(str::to_owned).ok_or(LoadError::NotInLibrary);
        }
        self.record_file(path);
        let text = self.loader.read(path)?;
        check_text(&text, self.limits.source)?;
        Ok(text)
    }

    pub(crate) fn record_file(&self, path: &str) {
        let mut files = self.files.borrow_mut();
        if !files.iter().any(|file| file == path) {
            files.push(path.to_owned());
        }
    }

    /// Stores a component and returns its number. The interpreter only passes this number around.
    pub(crate) fn store(&self, component: Component, site: Rc<CallSite>) -> usize {
        let mut components = self.components.borrow_mut();
        components.push((component, site));
        components.len() - 1
    }

    pub(crate) fn component(&self, number: usize) -> Option<(Component, Rc<CallSite>)> {
        self.components.borrow().get(number).cloned()
    }
}

impl PrintHandler for Session<'_> {
    fn println(&self, text: &str) -> starlark::Result<()> {
        let mut notes = self.notes.borrow_mut();
        if notes.len() < Self::MAX_NOTES {
            notes.push(text.to_owned());
        }
        Ok(())
    }
}
