//! The dashboard: a page without libraries and without a build step, in the directory `page`, which is part of the program.
//!
//! It uses the public API and nothing else. Its files are open to all, and have no data. Their policy for the browser forbids inline
//! scripts, all ways to turn text into markup, and requests to anywhere else.

mod relay;

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::routing::get;

pub use self::relay::serve_relay;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../page/", $name)))),*]
    };
}

/// The names and the texts of the page's files.
const FILES: &[(&str, &str)] = files![
    "index.html" "icon.svg" "style.css" "activity.js" "api.js" "app.js" "chart.js" "dom.js" "explain.js" "fleet.js" "format.js"
    "login.js" "logs.js" "node.js" "objectives.js" "overview.js" "plan.js" "rollout.js" "service.js"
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
            (CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "no-referrer"),
            // The files of two versions must not meet.
            (CACHE_CONTROL, "no-store"),
        ];
        router.route(&path, get(async move || (headers, text)))
    })
}
