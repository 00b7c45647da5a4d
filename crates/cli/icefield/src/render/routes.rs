use icefield_api::{CertificateState, CertificateStatus, RouteStatus};

use super::{Table, time};

/// Returns a line for each route.
pub(crate) fn routes(routes: &[RouteStatus]) -> String {
    let mut table = Table::new(["ROUTE", "SERVICE", "GATEWAY", "CERTIFICATE", "NOT SERVED"]);
    for route in routes {
        table.row([
            route.url.clone().unwrap_or_else(|| format!("{}{}", route.host, route.path)),
            route.service.to_string(),
            route.gateway.as_ref().map(ToString::to_string).unwrap_or_default(),
            route.certificate.as_ref().map(certificate).unwrap_or_default(),
            route.rejection.clone().unwrap_or_default(),
        ]);
    }
    table.render()
}

/// Returns a route's service and URL, or why it is not served.
pub(crate) fn route_line(route: &RouteStatus) -> String {
    let url = route.url.clone().unwrap_or_else(|| format!("{}{}", route.host, route.path));
    let note = match (&route.rejection, &route.certificate) {
        (Some(reason), _) => format!(" (not served: {reason})"),
        (None, Some(status)) => format!(" (certificate: {})", certificate(status)),
        (None, None) => String::new(),
    };
    format!("{}: {url}{note}", route.service)
}

/// Returns the section of `status` with the first routes; nothing if there are none.
pub(crate) fn urls(all: &[RouteStatus]) -> String {
    const MAX_SHOWN: usize = 20;
    match all.len() {
        0 => String::new(),
        1..=MAX_SHOWN => format!("\n{}", routes(all)),
        count => format!("\n{}and {} more: icefield route list\n", routes(&all[..MAX_SHOWN]), count - MAX_SHOWN),
    }
}

fn certificate(status: &CertificateStatus) -> String {
    match status.expires {
        Some(expires) if status.state == CertificateState::Valid && status.error.is_none() => {
            format!("valid until {}", time(expires, "%Y-%m-%d"))
        }
        _ => status.to_string(),
    }
}
