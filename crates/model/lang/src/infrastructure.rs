//! Infrastructure declared outside the spec, and the mapping of its errors to source locations.

use std::collections::HashMap;
use std::rc::Rc;

use icefield_infra::{InfraError, Infrastructure, Subject, find_reference};
use icefield_tsn::{Part, Rejection};

use crate::Diagnostic;
use crate::call::Call;
use crate::call_site::{Location, Step};
use crate::declarations::{Kind, Origin};
use crate::docs::FunctionDoc;
use crate::report::Report;
use crate::session::Session;

/// The infrastructure so far, and the call that declared each part.
#[derive(Default)]
pub(crate) struct DeclaredInfrastructure {
    pub(crate) all: Infrastructure,
    origins: HashMap<Subject, (Origin, &'static FunctionDoc)>,
    /// The call that declared each part of the network.
    network_origins: HashMap<Part, Location>,
    /// True if a network element is invalid, so the schedule cannot be validated.
    is_network_invalid: bool,
}

impl DeclaredInfrastructure {
    pub(crate) fn note(&mut self, subject: Subject, call: &Call<'_, '_>) {
        let origin = Origin { site: Rc::clone(&call.site), broken: call.broken.clone(), component_sites: Vec::new() };
        self.origins.insert(subject, (origin, call.doc));
    }

    /// Notes the call that declared a part of the network; `None` if that was too invalid to be added.
    pub(crate) fn record_network(&mut self, part: Option<Part>, call: &Call<'_, '_>) {
        self.is_network_invalid |= part.is_none() || !call.broken.is_empty();
        let place = Location::callee(&call.site);
        if part.is_some_and(|part| self.network_origins.insert(part, place.clone()).is_some()) {
            let report = Report::new(place, "tsn() was already called");
            call.session.report(report.help("merge the calls".to_owned()));
        }
    }

    /// Returns the report of an error, unless it may follow from one that was reported.
    fn report(&self, error: InfraError) -> Option<Report> {
        let (origin, doc) = self.origins.get(&error.subject).filter(|(origin, _)| origin.broken.is_empty())?;
        let parameter = |name: &str| {
            let position = doc.parameters.iter().position(|parameter| parameter.name == name)?;
            Some(Step::Parameter { name: doc.parameters[position].name, position })
        };
        let steps: Vec<Step> = match (&error.subject, error.key) {
            (Subject::Pool(_), key) => {
                key.and_then(|key| parameter(&key)).or(parameter("machine")).into_iter().collect()
            }
            (Subject::Output(_), _) => parameter("value").into_iter().collect(),
            (_, Some(key)) => parameter("settings").into_iter().chain([Step::Value(key)]).collect(),
            (_, None) => parameter(doc.parameters[0].name).into_iter().collect(),
        };
        Some(Report::new(Location { site: Rc::clone(&origin.site), steps }, error.message).help(error.help))
    }
}

/// Reports the errors of the infrastructure, and references in the spec, where nothing would replace them.
pub(crate) fn check_infrastructure(session: &Session<'_>) {
    let declarations = session.declarations.borrow();
    if declarations.incomplete || declarations.any_invalid(Kind::Pools, "machine") {
        return;
    }
    let declared = &declarations.infrastructure;
    for error in declared.all.check(&declarations.spec) {
        declared.report(error).into_iter().for_each(|report| session.report(report));
    }
    if !declared.is_network_invalid
        && !declarations.any_invalid(Kind::Nodes, "name")
        && session.team.is_none()
        && let Err(Rejection { part, reason }) = declared.all.schedule(&declarations.spec)
        && let Some(place) = declared.network_origins.get(&part)
    {
        session.report(Report::new(place.clone(), reason.to_string()).help(reason.help().map(str::to_owned)));
    }
    if session.has_references.get()
        && let Some(reference) = find_reference(&declarations.spec.canonical_json())
    {
        let error = Diagnostic::error(format!(
            "{reference} is only known after Terraform runs, so services and bases cannot use it"
        ));
        session.diagnose(error.with_help("pass it as a secret: env = {\"URL\": terraform_output(\"url\", …)}"));
    }
}
