use icefield_api::{ObjectiveStatus, ServiceSlos, Severity, SloReport};
use icefield_command::paint::style;
use icefield_spec::Millis;

use super::table::Table;

/// Renders the services' SLIs and SLOs, and any scrape errors.
pub(crate) fn slos(slos: &SloReport) -> String {
    if slos.services.is_empty() {
        return "There are no services.\n".into();
    }
    let mut services = Table::new(["SERVICE", "AVAILABLE", "REQUESTS", "ERRORS", "ON TIME", "START", "JITTER"]);
    let mut objectives = Table::new(["OBJECTIVE", "SERVICE", "TARGET", "GOOD", "BUDGET LEFT", "BURN RATE", "ALERT"]);
    for service in &slos.services {
        services.row(service_row(service));
        service.objectives.iter().for_each(|objective| objectives.row(objective_row(service, objective)));
    }
    let mut text =
        format!("{}\n{}", style(format!("the last {}", format_duration(slos.window))).dim(), services.render());
    if slos.services.iter().any(|service| !service.objectives.is_empty()) {
        text = format!("{text}\n{}", objectives.render());
    }
    let problems = slos.services.iter().filter_map(|service| service.problem.as_ref());
    text.extend(problems.map(|problem| format!("{} {problem}\n", style("!").yellow())));
    text
}

fn service_row(slos: &ServiceSlos) -> [String; 7] {
    let start = slos.start_seconds.zip(slos.slowest_start_seconds);
    [
        slos.service.to_string(),
        slos.availability.map_or_else(|| "not measured yet".into(), percent),
        slos.requests.map(|requests| format!("{requests:.0}")).unwrap_or_default(),
        slos.errors.map(percent).unwrap_or_default(),
        slos.in_time
            .zip(slos.deadline)
            .map(|(met, deadline)| in_time(met, slos.indeterminate, deadline))
            .unwrap_or_default(),
        start
            .map(|(mean, most)| format!("mean {}, max {}", seconds(mean), seconds(most.max(mean))))
            .unwrap_or_default(),
        slos.jitter_seconds.map(|jitter| format!("mean {}", seconds(jitter))).unwrap_or_default(),
    ]
}

fn in_time(met: f64, indeterminate: Option<f64>, deadline: Millis) -> String {
    let others = indeterminate.map(|indeterminate| {
        format!(", {} missed, {} indeterminate", percent((1.0 - met - indeterminate).max(0.0)), percent(indeterminate))
    });
    format!("{} within {deadline}{}", percent(met), others.unwrap_or_default())
}

fn objective_row(service: &ServiceSlos, status: &ObjectiveStatus) -> [String; 7] {
    let ObjectiveStatus { name, declared, good, budget_left, burn_rate, exhausted_in, alert } = status;
    let within = declared.latency.map(|latency| format!(" within {latency}")).unwrap_or_default();
    let exhausted_in = exhausted_in
        .map(|exhausted_in| format!(", budget exhausted in {}", seconds(exhausted_in.duration().as_secs_f64())))
        .unwrap_or_default();
    [
        name.to_string(),
        service.service.to_string(),
        format!("{}{within} over {}", declared.objective, format_duration(declared.window)),
        good.map(percent).unwrap_or_default(),
        if *budget_left > 0.0 {
            format!("{}%", (budget_left * 100.0).floor())
        } else {
            style("exhausted").red().to_string()
        },
        format!("{burn_rate:.1}{exhausted_in}"),
        match alert {
            Some(Severity::Page) => style("page").red().to_string(),
            Some(Severity::Ticket) => style("ticket").yellow().to_string(),
            None => String::new(),
        },
    ]
}

/// Formats a percentage. It is truncated, not rounded, so that 99.9999 % does not look perfect.
fn percent(share: f64) -> String {
    format!("{}%", (share * 1e5 + 1e-6).floor() / 1e3)
}

pub(super) fn seconds(seconds: f64) -> String {
    let units =
        [(172_800.0, 86_400.0, "d"), (7_200.0, 3_600.0, "h"), (120.0, 60.0, "m"), (1.0, 1.0, "s"), (1e-3, 1e-3, "ms")];
    let (_, size, unit) = units.into_iter().find(|(from, ..)| seconds >= *from).unwrap_or((0.0, 1e-6, "µs"));
    let value = seconds / size;
    format!("{value:.*}{unit}", usize::from(value < 10.0))
}

/// Formats a duration, using days for whole multi-day periods.
fn format_duration(time: Millis) -> String {
    const DAY: u64 = 86_400_000;
    if time.get() > DAY && time.get().is_multiple_of(DAY) { format!("{}d", time.get() / DAY) } else { time.to_string() }
}
