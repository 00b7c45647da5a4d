use icefield_spec::{Health, MetricsEndpoint, Name, Objective, Percent, Probe, ServiceName, nearest};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::call_site::Location;
use crate::component::Component;
use crate::declarations::Declarations;
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional, required};
use crate::report::Report;
use crate::session::Session;

pub(super) const METRICS: ParameterDoc = optional(
    "metrics",
    "http(\"/metrics\", port = \"http\")",
    "None",
    "The path and port of the service's Prometheus metrics endpoint.",
);
pub(super) const REQUEST_METRIC: ParameterDoc = optional(
    "request_metric",
    "\"rpc_duration_seconds\"",
    "None",
    "The request duration histogram, if not http_request_duration_seconds or http_server_request_duration_seconds.",
);
pub(super) const DEADLINE: ParameterDoc = optional(
    "deadline",
    "\"50ms\"",
    "None",
    "The response deadline; `icefield service slo` shows how many requests meet it.",
);
pub(super) const DEADLINE_FROM: ParameterDoc = optional(
    "deadline_from",
    "\"front\"",
    "None",
    "The service whose timestamps latency is measured from. The error bounds of both clocks are then included.",
);

pub(crate) static SLO: Function = Function {
    doc: FunctionDoc {
        name: "slo",
        summary: "Declares a service level objective. Errors, slow responses and downtime consume the error budget, and an alert fires if \
         the burn rate is too high.",
        parameters: &[
            positional("name", "\"checkout\"", "The SLO name: a-z, 0-9 and '-'."),
            required("service", "\"front\"", "The service that the SLO applies to, declared in the same file."),
            required("objective", "99.9", "The SLO target, in percent."),
            optional(
                "latency",
                "\"300ms\"",
                "None",
                "The latency threshold of a good request. The service must declare metrics.",
            ),
            optional("window", "\"7d\"", "\"30d\"", "The rolling window, from 1h to 30d."),
        ],
        example: "slo(\"checkout\", service = \"front\", objective = 99.9, latency = \"300ms\", window = \"30d\")",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let service = call.field("service", |arg| Some((arg.service_name()?, arg.location())));
        let objective = call.field("objective", percent);
        let latency = call.field("latency", |arg| arg.millis());
        let window = call.field_or("window", Objective::MAX_WINDOW, |arg| match arg.millis()? {
            window if (Objective::MIN_WINDOW..=Objective::MAX_WINDOW).contains(&window) => Some(window),
            _ => arg.reject("window must be from \"1h\" to \"30d\"", None),
        });
        let mut declarations = call.session.declarations.borrow_mut();
        if let Some(((name, (service, place)), objective)) = name.zip(service).zip(objective)
            && declarations.count(call)
        {
            let objective = Objective { objective, latency, window, inherited: false };
            declarations.objectives.push(UnresolvedObjective { name, service, place, objective });
        }
        Outcome::Nothing
    },
};

/// An objective whose service may not be declared yet.
pub(crate) struct UnresolvedObjective {
    name: Name,
    service: ServiceName,
    /// The location where its service is named.
    place: Location,
    objective: Objective,
}

/// Attaches each SLO to its service.
pub(crate) fn attach_objectives(session: &Session<'_>) {
    let declarations = &mut *session.declarations.borrow_mut();
    // Validation rejects anything over the limit anyway, and each SLO scans all services.
    for UnresolvedObjective { name, service, place, objective } in
        std::mem::take(&mut declarations.objectives).into_iter().take(Objective::MAX_TOTAL + 1)
    {
        let objectives = if session.team.is_none() && declarations.spec.may_be_in_team_stack(&service) {
            declarations.spec.stack_objectives.entry(service.clone()).or_default()
        } else {
            let Some(full) = find_in_file(session, declarations, &service, &place) else { continue };
            let Some(own) = declarations.spec.services.get_mut(&full) else { continue };
            &mut own.objectives
        };
        if objectives.insert(name.clone(), objective).is_some() {
            session.report(Report::new(place, format!("{service} already has an SLO {name}")));
        }
    }
}

/// Returns the full name of the one service of this file that is called `service`. Reports at `place` if there is no such one.
pub(super) fn find_in_file(
    session: &Session<'_>,
    declarations: &Declarations,
    service: &ServiceName,
    place: &Location,
) -> Option<ServiceName> {
    let services = &declarations.spec.services;
    if services.contains_key(service) {
        return Some(service.clone());
    }
    let mut found = services.keys().filter(|full| service.namespace().is_none() && full.name() == service.name());
    session.report(match (found.next(), found.next()) {
        (Some(full), None) => return Some(full.clone()),
        (Some(first), Some(_)) => {
            Report::new(place.clone(), format!("ambiguous service name {service}")).help(format!("write \"{first}\""))
        }
        (None, _) if declarations.incomplete => return None,
        (None, _) => {
            let near = nearest(service.name(), services.keys().map(ServiceName::name));
            Report::new(place.clone(), format!("this file has no service {service}"))
                .help(near.map(|near| format!("did you mean \"{near}\"?")))
        }
    });
    None
}

fn percent(arg: &Arg<'_, '_>) -> Option<Percent> {
    let Some(number) = arg.json()?.as_f64() else { return arg.mismatch("a number such as 99.9", None) };
    match Percent::try_from(number) {
        Ok(_) if number < 1.0 => {
            arg.reject("objective must be a percentage", format!("write {}", (number * 1e6).round() / 1e4))
        }
        Ok(percent) => Some(percent),
        Err(error) => arg.reject(error.to_string(), None),
    }
}

/// Reads the arguments `metrics` and `request_metric` of a service.
pub(super) fn metrics(call: &mut Call<'_, '_>) -> Option<MetricsEndpoint> {
    let expected = "http(PATH, port = NAME), without the options of a health check";
    let endpoint = call.field("metrics", |arg| {
        arg.component(expected, |component| match component {
            Component::Health(health) if health == Health::new(health.probe.clone()) => match health.probe {
                Probe::Http { path, port, http } if *http == Default::default() => Some((path, port)),
                _ => None,
            },
            _ => None,
        })
    });
    let is_given = call.given("metrics").is_some();
    let request_metric = call.field("request_metric", |arg| match is_given {
        true => arg.text(),
        false => arg
            .reject("the service declares no metrics", "add metrics = http(\"/metrics\", port = \"http\")".to_owned()),
    });
    endpoint.map(|(path, port)| MetricsEndpoint { path, port, request_metric })
}
