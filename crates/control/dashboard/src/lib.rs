//! The web dashboard: a page without a build step, embedded in the binary from the directory `page`. Its only library is xterm.js.
//!
//! It uses only the public API. Its files are served without authentication and contain no data. Their content security policy forbids
//! inline scripts, turning strings into markup, and cross-origin requests.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod relay;

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::routing::get;

pub use self::relay::serve_relay;

/// xterm.js writes inline styles. They cannot leak data, because nothing is loaded from another origin.
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../page/", $name)))),*]
    };
}

/// The names and the texts of the page's files.
const FILES: &[(&str, &str)] = files![
    "index.html" "icon.svg" "style.css" "activity.js" "api.js" "app.js" "application.js" "applications.js" "backups.js" "chart.js"
    "dom.js" "explain.js" "fleet.js" "format.js" "issues.js" "jobs.js" "login.js" "logs.js" "node.js" "objectives.js" "orphans.js"
    "overview.js" "plan.js" "rollout.js" "routes.js" "search.js" "secrets.js" "service.js" "terminal.js" "vendor/addon-fit.js"
    "vendor/xterm.css" "vendor/xterm.js"
];

/// Returns the routes of the page: `/`, and its other files below `/dashboard/`.
pub fn pages() -> Router {
    FILES.iter().fold(Router::new(), |router, &(name, text)| {
        let (path, kind) = match name.rsplit_once('.') {
            Some((_, "html")) => ("/".to_owned(), "text/html; charset=utf-8"),
            Some((_, "css")) => (format!("/dashboard/{name}"), "text/css; charset=utf-8"),
            Some((_, "svg")) => (format!("/dashboard/{name}"), "image/svg+xml"),
            _ => (format!("/dashboard/{name}"), "text/javascript; charset=utf-8"),
        };
        let headers = [
            (CONTENT_TYPE, kind),
            (CONTENT_SECURITY_POLICY, CSP),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "no-referrer"),
            // Caching could mix files from two versions.
            (CACHE_CONTROL, "no-store"),
        ];
        router.route(&path, get(async move || (headers, text)))
    })
}
