use std::collections::BTreeMap;
use std::net::IpAddr;

use icefield_spec::{
    Backend, IpRange, IpRules, Millis, Name, Page, Port, RateLimit, Route, RouteAction, RouteAuth, ServiceName, Sticky,
    StreamRoute,
};

use super::secret::secret;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};
use crate::report::Report;

/// A route of either kind.
#[derive(Debug, Clone)]
pub(crate) enum AnyRoute {
    Http(Box<Route>),
    /// A route for TCP or UDP, with the gateway's port for it.
    Stream {
        name: Name,
        port: Port,
        route: StreamRoute,
    },
}

/// The action of a route without `to`, until a service declares it.
const DEFAULT_UPSTREAM: RouteAction = RouteAction::Forward(Vec::new());

impl AnyRoute {
    /// True if `to` was omitted.
    pub(super) fn lacks_upstream(&self) -> bool {
        match self {
            Self::Http(route) => route.to == DEFAULT_UPSTREAM,
            Self::Stream { route, .. } => route.to.is_empty(),
        }
    }
}

pub(crate) static ROUTE: Function = Function {
    doc: FunctionDoc {
        name: "route",
        summary: "Routes HTTP requests by host and path, or all traffic on a TCP or UDP port, from a gateway to a service.",
        parameters: &[
            positional(
                "pattern",
                "\"shop.example.com/api/*\"",
                "\"HOST\", \"HOST/PATH\" or \"/PATH\" (on a gateway for any host, on a service for the application's own). \
                 A host may begin with \"*.\", and a path may end with \"/*\". Or \
                 a port: \"5432/tcp\", \"53/udp\".",
            ),
            optional(
                "to",
                "\"web\"",
                "None",
                "The upstream: a service (\"SERVICE:PORT\" unless it has an http port or only one), weighted services like \
                 {\"web\": 9, \"next\": 1}, redirect() or page(). Defaults to the service that declares the route.",
            ),
            optional("strip", "\"/api\"", "None", "A path prefix to strip before forwarding."),
            optional(
                "http2",
                "True",
                "False",
                "True if the upstream speaks cleartext HTTP/2 (h2c). gRPC requests always use it.",
            ),
            optional(
                "request_headers",
                "{\"X-Site\": \"shop\"}",
                "{}",
                "Headers to set in requests; \"\" removes one.",
            ),
            optional("response_headers", "{\"Server\": \"\"}", "{}", "Headers to set in responses; \"\" removes one."),
            optional("max_body", "\"10MiB\"", "None", "The maximum request body size."),
            optional(
                "timeout",
                "\"5s\"",
                "\"1m\"",
                "How long to wait for the upstream's response headers. gRPC calls have no default.",
            ),
            optional(
                "rate_limit",
                "\"100/s\"",
                "None",
                "The rate limit per client and node, in requests per s, m or h.",
            ),
            optional(
                "allow",
                "[\"10.0.0.0/8\"]",
                "None",
                "An allowlist of client addresses or CIDRs. Only entries within the cluster network admit its addresses.",
            ),
            optional("deny", "[\"203.0.113.7\"]", "[]", "A denylist of client addresses or CIDRs."),
            optional(
                "auth",
                "basic_auth(secret(\"staff\"))",
                "None",
                "Authentication: basic_auth() or forward_auth().",
            ),
            optional(
                "sticky",
                "\"cookie\"",
                "None",
                "Sticky sessions: keeps each client on one replica, by a \"cookie\" or by its \"ip\" address.",
            ),
            optional("compress", "True", "False", "True to gzip text responses."),
            optional(
                "fallback",
                "page(\"Back soon\")",
                "None",
                "The page that is shown while no replica can be reached.",
            ),
        ],
        example: "route(\"shop.example.com/api/*\", to = \"api\", strip = \"/api\", rate_limit = \"100/s\")",
    },
    call: |call| {
        let pattern = call.field("pattern", |arg| Some((arg.text()?, stream_port(arg)?)));
        let to = call.field_or("to", DEFAULT_UPSTREAM, action);
        let clients = IpRules { allow: call.field("allow", ranges), deny: call.field_or("deny", Vec::new(), ranges) };
        let route = pattern.and_then(|(pattern, port)| match port {
            Some((name, port)) => stream(call, to, clients).map(|route| AnyRoute::Stream { name, port, route }),
            None => Some(AnyRoute::Http(Box::new(with_options(call, Route { clients, ..Route::new(&pattern, to) })))),
        });
        Outcome::component(call.if_valid(route).map(Component::Route))
    },
};

pub(crate) static REDIRECT: Function = Function {
    doc: FunctionDoc {
        name: "redirect",
        summary: "Responds with an HTTP redirect.",
        parameters: &[
            positional(
                "url",
                "\"https://example.com\"",
                "The redirect URL. If it has no path, the request's path and query are appended.",
            ),
            optional("status", "302", "308", "The status: 301, 302, 303, 307 or 308."),
        ],
        example: "route(\"www.example.com\", to = redirect(\"https://example.com\"))",
    },
    call: |call| {
        let url = call.field("url", |arg| arg.text());
        let status = call.field_or("status", 308, |arg| arg.integer(301, 308));
        Outcome::component(url.map(|url| Component::Response(RouteAction::Redirect { url, status })))
    },
};

pub(crate) static PAGE: Function = Function {
    doc: FunctionDoc {
        name: "page",
        summary: "A static response, such as a maintenance page.",
        parameters: &[
            positional(
                "text",
                "\"<h1>Back soon</h1>\"",
                "The body: HTML if it begins with \"<\", otherwise plain text.",
            ),
            optional("status", "200", "503", "The HTTP status code."),
        ],
        example: "route(\"shop.example.com\", to = page(\"<h1>Back soon</h1>\"))",
    },
    call: |call| {
        let text = call.field("text", |arg| arg.text());
        let status = call.field_or("status", 503, |arg| arg.integer(200, 599));
        Outcome::component(text.map(|text| Component::Response(RouteAction::Page(Page { status, text }))))
    },
};

pub(crate) static BASIC_AUTH: Function = Function {
    doc: FunctionDoc {
        name: "basic_auth",
        summary: "Requires HTTP basic authentication. The upstream receives the user name in X-Forwarded-User.",
        parameters: &[positional("users", "secret(\"staff\")", "The secret with a line USER:PASSWORD for each user.")],
        example: "route(\"shop.example.com/admin/*\", to = \"web\", auth = basic_auth(secret(\"staff\")))",
    },
    call: |call| {
        let secret = call.field("users", |arg| arg.component("a call to secret()", secret));
        Outcome::component(secret.map(|secret| Component::Auth(RouteAuth::Basic { secret })))
    },
};

pub(crate) static FORWARD_AUTH: Function = Function {
    doc: FunctionDoc {
        name: "forward_auth",
        summary: "Delegates authorization to a service, which receives each request's headers. Any response other than 2xx is returned to \
         the client, and so are the cookies that a 2xx sets.",
        parameters: &[
            positional("service", "\"login\"", "The service, or \"SERVICE:PORT\"."),
            optional(
                "path",
                "\"/check\"",
                "\"/\"",
                "The path of the auth request, which carries X-Forwarded-Method and X-Forwarded-Uri.",
            ),
            optional(
                "headers",
                "[\"X-User\"]",
                "[]",
                "Headers to copy from the auth response to the upstream request. Clients cannot set them.",
            ),
        ],
        example: "route(\"shop.example.com\", to = \"web\", auth = forward_auth(\"login\", headers = [\"X-User\"]))",
    },
    call: |call| {
        let to = call.field("service", |arg| backend(arg, &arg.text()?, 1));
        let path = call.field_or("path", "/".into(), |arg| arg.text());
        let headers = call.field_or("headers", Vec::new(), |arg| arg.items(|item| item.text()));
        Outcome::component(to.map(|to| Component::Auth(RouteAuth::Forward { to, path, headers })))
    },
};

pub(super) fn any_route(arg: &Arg<'_, '_>) -> Option<AnyRoute> {
    arg.component("a call to route()", |component| match component {
        Component::Route(route) => Some(route),
        _ => None,
    })
}

/// Reads a route that `service` declares.
pub(super) fn service_route(arg: &Arg<'_, '_>, service: &Name) -> Option<Route> {
    let AnyRoute::Http(mut route) = any_route(arg)? else {
        let help = "list the port in public = […], or route it in a gateway()".to_owned();
        return arg.reject("a service can declare only HTTP routes", help);
    };
    if route.to == DEFAULT_UPSTREAM {
        route.to = RouteAction::Forward(vec![Backend::of(ServiceName::new(None, service))]);
    }
    Some(*route)
}

/// Reads a host name, whose case does not matter.
pub(super) fn host(arg: &Arg<'_, '_>) -> Option<String> {
    Some(arg.text()?.to_ascii_lowercase())
}

/// Reads a pattern like `53/udp` as a port with a name. Returns `Some(None)` for a pattern of HTTP.
fn stream_port(arg: &Arg<'_, '_>) -> Option<Option<(Name, Port)>> {
    let text = arg.text()?;
    let parts = text.split_once('/').filter(|(number, _)| number.parse::<u64>().is_ok());
    let Some((_, protocol)) = parts else { return Some(None) };
    let port = super::port::port(arg)?;
    Some(Some((arg.as_name(&format!("{protocol}-{}", port.number()?))?, port)))
}

fn stream(call: &mut Call<'_, '_>, to: RouteAction, clients: IpRules) -> Option<StreamRoute> {
    match to {
        RouteAction::Forward(to) if !call.has_args_other_than(&["pattern", "to", "allow", "deny"]) => {
            Some(StreamRoute { to, clients })
        }
        _ => {
            let message = "a TCP or UDP route must forward to services, and only supports allow and deny";
            call.session.report(Report::new(call.location(call.step("pattern")), message));
            None
        }
    }
}

fn with_options(call: &mut Call<'_, '_>, route: Route) -> Route {
    let headers = |arg: &Arg<'_, '_>| Some(arg.entries(|_, value| value.text())?.into_iter().collect());
    Route {
        strip: call.field("strip", |arg| arg.text()),
        http2: call.field_or("http2", false, |arg| arg.flag()),
        request_headers: call.field_or("request_headers", BTreeMap::new(), headers),
        response_headers: call.field_or("response_headers", BTreeMap::new(), headers),
        max_body: call.field("max_body", |arg| arg.size()),
        timeout: call.field("timeout", |arg| arg.millis()),
        rate_limit: call.field("rate_limit", rate),
        auth: call.field("auth", |arg| {
            arg.component("a call to basic_auth() or forward_auth()", |component| match component {
                Component::Auth(auth) => Some(auth),
                _ => None,
            })
        }),
        sticky: call.field("sticky", |arg| arg.choice(&[("cookie", Sticky::Cookie), ("ip", Sticky::Ip)])),
        compress: call.field_or("compress", false, |arg| arg.flag()),
        fallback: call.field("fallback", |arg| {
            arg.component("a call to page()", |component| match component {
                Component::Response(RouteAction::Page(page)) => Some(page),
                _ => None,
            })
        }),
        ..route
    }
}

fn action(arg: &Arg<'_, '_>) -> Option<RouteAction> {
    if let Some(text) = arg.value().unpack_str() {
        return Some(RouteAction::Forward(vec![backend(arg, text, 1)?]));
    }
    if arg.value().get_type() == "dict" {
        let weighted = arg.entries(|name, weight| backend(weight, name, weight.integer(0, 10_000)?))?;
        return Some(RouteAction::Forward(weighted.into_iter().map(|(_, backend)| backend).collect()));
    }
    arg.component("the name of a service, services with weights, redirect() or page()", |component| match component {
        Component::Response(action) => Some(action),
        _ => None,
    })
}

/// Reads `SERVICE` or `SERVICE:PORT`.
fn backend(arg: &Arg<'_, '_>, text: &str, weight: u16) -> Option<Backend> {
    let (service, port) = match text.split_once(':') {
        Some((service, port)) => (service, Some(arg.as_name(port)?)),
        None => (text, None),
    };
    Some(Backend { service: arg.as_service_name(service)?, port, weight })
}

fn rate(arg: &Arg<'_, '_>) -> Option<RateLimit> {
    let read = |text: &str| {
        let (requests, unit) = text.split_once('/')?;
        let (_, per) = [("s", 1_000), ("m", 60_000), ("h", 3_600_000)].into_iter().find(|(name, _)| *name == unit)?;
        Some(RateLimit { requests: requests.parse().ok()?, per: Millis::new(per) })
    };
    read(&arg.text()?).or_else(|| arg.reject("a rate is written like \"100/s\", \"20/m\" or \"5/h\"", None))
}

/// Reads a list of addresses and networks.
pub(super) fn ranges(arg: &Arg<'_, '_>) -> Option<Vec<IpRange>> {
    arg.items(|item| {
        let text = item.text()?;
        if text.to_ascii_lowercase().starts_with("::ffff:") {
            return item
                .reject("IPv4-mapped addresses never match; use the IPv4 address", "remove \"::ffff:\"".to_owned());
        }
        let range = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpRange::from));
        range.or_else(|| item.reject("expected an IP address or a CIDR like \"10.0.0.0/8\"", None))
    })
}
