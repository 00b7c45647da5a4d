use icefield_spec::{CheckTls, Health, HttpCheck, HttpMethod, InvalidStatus, Probe, StatusRange};

use super::run::command;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional};

const INTERVAL: ParameterDoc = optional("interval", "\"2s\"", "\"2s\"", "The time between two checks.");
const TIMEOUT: ParameterDoc = optional("timeout", "\"1s\"", "\"1s\"", "The timeout of each check.");
const THRESHOLD: ParameterDoc =
    optional("threshold", "3", "3", "The number of consecutive failures after which the check has failed.");
const GRACE: ParameterDoc = optional(
    "grace",
    "\"30s\"",
    "\"30s\"",
    "The startup grace period: the time a replica has to pass its first check.",
);
const TLS: ParameterDoc = optional(
    "tls",
    "\"unverified\"",
    "None",
    "\"verified\" to use TLS with a certificate that the node trusts, \"unverified\" to accept any certificate.",
);
const PORT: ParameterDoc = positional("port", "\"http\"", "The name of one of the service's ports.");

pub(crate) static HTTP: Function = Function {
    doc: FunctionDoc {
        name: "http",
        summary: "Checks that an HTTP request to the replica returns a status from 200 to 399.",
        parameters: &[
            positional("path", "\"/\"", "The path, starting with \"/\"."),
            PORT,
            INTERVAL,
            TIMEOUT,
            THRESHOLD,
            GRACE,
            optional(
                "headers",
                "{\"Host\": \"shop.example\"}",
                "{}",
                "Headers to send; Host is the node's address by default.",
            ),
            optional("method", "\"HEAD\"", "\"GET\"", "The method: GET, HEAD, OPTIONS or POST."),
            TLS,
            optional(
                "status",
                "[200, \"400-499\"]",
                "None",
                "The statuses that mean healthy: a number, a range, or a list of them.",
            ),
            optional("contains", "\"ready\"", "None", "A string that the response body must contain."),
            optional(
                "follow_redirects",
                "True",
                "False",
                "True to follow redirects to the same replica. For other redirects, the redirect's status is checked.",
            ),
        ],
        example: "health = http(\"/healthz\", port = \"http\", headers = {\"Host\": \"shop.example\"}, status = 200)",
    },
    call: |call| {
        let path = call.field("path", |arg| arg.text());
        let port = call.field("port", |arg| arg.name());
        let http = HttpCheck {
            method: call.field_or("method", HttpMethod::Get, |arg| arg.choice(&HttpMethod::ALL)),
            headers: call
                .field_or("headers", Vec::new(), |arg| arg.entries(|_, value| value.text()))
                .into_iter()
                .collect(),
            tls: call.field("tls", tls),
            follow: call.field_or("follow_redirects", false, |arg| arg.flag()),
            status: call.field_or("status", Vec::new(), |arg| match arg.is_list() {
                true => arg.items(status),
                false => Some(vec![status(arg)?]),
            }),
            contains: call.field("contains", |arg| arg.text()),
        };
        let probe = path.zip(port).map(|(path, port)| Probe::Http { path, port, http: Box::new(http) });
        health(call, probe)
    },
};

pub(crate) static GRPC: Function = Function {
    doc: FunctionDoc {
        name: "grpc",
        summary: "Checks by the gRPC health checking protocol (grpc.health.v1) that the replica is serving.",
        parameters: &[
            PORT,
            optional(
                "service",
                "\"shop.Orders\"",
                "\"\"",
                "The gRPC service name to check; defaults to the whole server.",
            ),
            INTERVAL,
            TIMEOUT,
            THRESHOLD,
            GRACE,
            optional(
                "host",
                "\"orders.example\"",
                "None",
                "The Host header (:authority) of the gRPC request; defaults to the node's address.",
            ),
            TLS,
        ],
        example: "health = grpc(\"http\", service = \"shop.Orders\")",
    },
    call: |call| {
        let port = call.field("port", |arg| arg.name());
        let service = call.field_or("service", String::new(), |arg| arg.text());
        let host = call.field("host", |arg| arg.text());
        let tls = call.field("tls", tls);
        health(call, port.map(|port| Probe::Grpc { port, service, host, tls }))
    },
};

pub(crate) static TCP: Function = Function {
    doc: FunctionDoc {
        name: "tcp",
        summary: "Checks that the replica accepts connections.",
        parameters: &[PORT, INTERVAL, TIMEOUT, THRESHOLD, GRACE],
        example: "health = tcp(\"redis\", timeout = \"500ms\")",
    },
    call: |call| {
        let probe = call.field("port", |arg| arg.name()).map(|port| Probe::Tcp { port });
        health(call, probe)
    },
};

pub(crate) static COMMAND: Function = Function {
    doc: FunctionDoc {
        name: "command",
        summary: "Checks that a command exits with status 0. It runs in the replica's environment.",
        parameters: &[
            positional("command", "[\"pg_isready\"]", "The program and its arguments."),
            INTERVAL,
            TIMEOUT,
            THRESHOLD,
            GRACE,
        ],
        example: "health = command([\"pg_isready\", \"-p\", \"$PORT_PG\"], interval = \"5s\")",
    },
    call: |call| {
        let probe = call.field("command", command).map(|command| Probe::Exec { command });
        health(call, probe)
    },
};

fn tls(arg: &Arg<'_, '_>) -> Option<CheckTls> {
    arg.choice(&CheckTls::ALL)
}

fn status(arg: &Arg<'_, '_>) -> Option<StatusRange> {
    let text = if arg.value().get_type() == "int" { arg.value().to_str() } else { arg.text()? };
    text.parse().map_err(|error: InvalidStatus| arg.reject::<()>(error.to_string(), None)).ok()
}

fn health<'v>(call: &mut Call<'_, 'v>, probe: Option<Probe>) -> Outcome<'v> {
    let interval = call.field_or("interval", Health::default_interval(), |arg| arg.millis());
    let timeout = call.field_or("timeout", Health::default_timeout(), |arg| arg.millis());
    let threshold = call.field_or("threshold", Health::default_threshold(), |arg| arg.integer(1, 1_000));
    let grace = call.field_or("grace", Health::default_grace(), |arg| arg.millis());
    let probe = call.if_valid(probe);
    Outcome::component(probe.map(|probe| Component::Health(Health { probe, interval, timeout, threshold, grace })))
}
