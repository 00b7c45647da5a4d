use std::collections::HashMap;
use std::rc::Rc;

use starlark::codemap::FileSpan;

use crate::call_site::{CallSite, Location, Step};
use crate::clue::Clue;
use crate::diagnostic::{Level, Note};
use crate::session::Session;
use crate::source::range;
use crate::{Diagnostic, SourceSpan};

/// A diagnostic whose location has not been looked up yet.
pub(crate) struct Report {
    pub(crate) location: Location,
    pub(crate) message: String,
    pub(crate) label: Option<String>,
    pub(crate) help: Option<String>,
    /// A related message and its location.
    pub(crate) related: Option<(String, Location)>,
    /// A search pattern for the span to underline, and the calls that created the values at the location. The location is searched first,
    /// then these calls.
    pub(crate) clue: Option<(Clue, Vec<Rc<CallSite>>)>,
}

impl Report {
    pub(crate) fn new(location: Location, message: impl Into<String>) -> Self {
        Self { location, message: message.into(), label: None, help: None, related: None, clue: None }
    }

    pub(crate) fn label(mut self, label: impl Into<String>) -> Self {
        self.label = Some(label.into());
        self
    }

    pub(crate) fn help(mut self, help: impl Into<Option<String>>) -> Self {
        self.help = help.into();
        self
    }

    /// Looks up the location and makes a diagnostic.
    fn into_diagnostic(self, session: &Session<'_>) -> Diagnostic {
        let mut notes: Vec<Note> = Vec::new();
        if let Some((message, location)) = &self.related {
            notes.push(Note { message: message.clone(), place: place(session, location) });
        }
        let site = &self.location.site;
        for caller in site.callers.iter().take(MAX_CALLERS) {
            notes.push(called_from(session, caller));
        }
        let label = self.label.clone();
        let help = self.help.clone();
        let place = self.clue_span(session).or_else(|| place(session, &self.location));
        Diagnostic { level: Level::Error, message: self.message, place, label, help, notes }
    }

    fn clue_span(&self, session: &Session<'_>) -> Option<SourceSpan> {
        let (clue, component_sites) = self.clue.as_ref()?;
        let site = &self.location.site;
        let source = session.source(site.call.filename())?;
        if let Some(found) = source.find_clue(site.call.span, &self.location.steps, clue) {
            return Some(source.place(found));
        }
        let within_component = component_sites.iter().find_map(|site| {
            let source = session.source(site.call.filename())?;
            source.find_clue(site.call.span, &[], clue).map(|found| source.place(found))
        });
        // Unlike a word, a reference is distinctive enough to search the whole file for it. It may be in a variable
        // that is assigned further up.
        let is_distinctive = !matches!(clue, Clue::Word(_));
        within_component
            .or_else(|| if is_distinctive { source.find_only(clue).map(|found| source.place(found)) } else { None })
    }
}

const MAX_CALLERS: usize = 4;

/// Returns the note for a call that led to an error.
pub(crate) fn called_from(session: &Session<'_>, caller: &FileSpan) -> Note {
    let place = session.source(caller.filename()).map(|source| source.place(range(caller.span)));
    Note { message: "called from here".into(), place }
}

fn place(session: &Session<'_>, location: &Location) -> Option<SourceSpan> {
    let call = &location.site.call;
    let source = session.source(call.filename())?;
    Some(source.place(source.locate(call.span, &location.steps)))
}

/// The reports of an evaluation. An error in a loop occurs many times, so duplicates are dropped, and only a few reports are kept for each
/// location.
#[derive(Default)]
pub(crate) struct Reports {
    /// The reports, in the order in which they were made.
    list: Vec<Report>,
    /// The reports by their location.
    by_location: HashMap<LocationKey, LocationReports>,
    dropped: usize,
}

/// A location without the callers of its call.
type LocationKey = (FileSpan, Vec<Step>);

/// The reports for one location.
#[derive(Default)]
struct LocationReports {
    /// The positions of the reports in [`Reports::list`].
    listed: Vec<usize>,
    /// The number of further reports that were dropped.
    dropped: usize,
}

impl Reports {
    const MAX_PER_LOCATION: usize = 3;
    const MAX: usize = 100;

    pub(crate) fn push(&mut self, report: Report) {
        let key = (report.location.site.call.clone(), report.location.steps.clone());
        let here = self.by_location.entry(key).or_default();
        if here.listed.iter().any(|&at| self.list[at].message == report.message) {
            return;
        }
        if here.listed.len() >= Self::MAX_PER_LOCATION {
            here.dropped += 1;
        } else if self.list.len() >= Self::MAX {
            self.dropped += 1;
        } else {
            here.listed.push(self.list.len());
            self.list.push(report);
        }
    }

    /// Returns the diagnostics, and the number of further ones that were dropped.
    pub(crate) fn finish(self, session: &Session<'_>) -> (Vec<Diagnostic>, usize) {
        // The last report for a location mentions those that were dropped there.
        let mut more: HashMap<usize, usize> = HashMap::new();
        for here in self.by_location.values() {
            if let Some(last) = here.listed.last()
                && here.dropped > 0
            {
                more.insert(*last, here.dropped);
            }
        }
        let diagnostics = self.list.into_iter().enumerate().map(|(at, report)| {
            let mut diagnostic = report.into_diagnostic(session);
            if let Some(count) = more.get(&at) {
                diagnostic.notes.insert(0, Note { message: format!("and {count} more like it here"), place: None });
            }
            diagnostic
        });
        (diagnostics.collect(), self.dropped)
    }
}
