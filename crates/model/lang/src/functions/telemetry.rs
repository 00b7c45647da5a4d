use icefield_spec::{AlertReceiver, EmailReceiver, HttpEndpoint, SecretName, SinkTarget, Telemetry};

use super::log_sink::{HEADERS, endpoint, plain_command};
use super::secret::secret;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::call_site::Location;
use crate::component::Component;
use crate::declarations::Origin;
use crate::docs::{FunctionDoc, optional, positional, required};
use crate::report::Report;

pub(crate) static TELEMETRY: Function = Function {
    doc: FunctionDoc {
        name: "telemetry",
        summary: "Configures where metrics, traces and alerts are sent. The cluster collects and stores metrics even without it.",
        parameters: &[
            optional("interval", "\"30s\"", "\"10s\"", "The scrape interval. Large fleets are scraped less often."),
            optional(
                "export",
                "otlp(\"http://10.0.0.9:4318\")",
                "None",
                "The OpenTelemetry collector for metrics and traces.",
            ),
            optional(
                "prometheus",
                "prometheus(\"http://10.0.0.9:9090\")",
                "None",
                "The Prometheus for charts and promql().",
            ),
            optional(
                "alerts",
                "[webhook(\"https://chat.example.org/hook\")]",
                "[]",
                "The receivers of alerts: webhook(), email(), or a command() in /etc/icefield/alerts on the servers.",
            ),
            optional(
                "dead_mans_switch",
                "webhook(\"https://hc-ping.com/UUID\")",
                "None",
                "A webhook that the leader calls every 30s, so that an external monitor can detect a total outage.",
            ),
        ],
        example: "telemetry(export = otlp(\"http://10.0.0.9:4318\"), alerts = [webhook(\"https://chat.example.org/hook\")])",
    },
    call: |call| {
        let telemetry = Telemetry {
            interval: call.field_or("interval", Telemetry::default().interval, |arg| arg.millis()),
            export: call.field("export", collector),
            prometheus: call.field("prometheus", |arg| {
                arg.component("a call to prometheus()", |component| match component {
                    Component::Prometheus(endpoint) => Some(endpoint),
                    _ => None,
                })
            }),
            alerts: call.field_or("alerts", Vec::new(), |arg| arg.items(receiver)),
            dead_mans_switch: call.field("dead_mans_switch", |arg| {
                arg.component("a call to webhook()", |component| match component {
                    Component::Alerts(AlertReceiver::Webhook { endpoint }) => Some(endpoint),
                    _ => None,
                })
            }),
        };
        let mut declarations = call.session.declarations.borrow_mut();
        declarations.telemetry = Some(Origin::take(call));
        if declarations.spec.telemetry.replace(Box::new(telemetry)).is_some() {
            let report = Report::new(Location::callee(&call.site), "telemetry() was already called");
            call.session.report(report.help("merge the calls".to_owned()));
        }
        Outcome::Nothing
    },
};

pub(crate) static PROMETHEUS: Function = Function {
    doc: FunctionDoc {
        name: "prometheus",
        summary: "A Prometheus that scrapes this cluster, for telemetry().",
        parameters: &[positional("url", "\"http://10.0.0.9:9090\"", "The Prometheus URL, without /api/v1."), HEADERS],
        example: "prometheus(\"http://10.0.0.9:9090\")",
    },
    call: |call| {
        let endpoint = endpoint(call);
        component_if_valid(call, endpoint.map(Component::Prometheus))
    },
};

pub(crate) static WEBHOOK: Function = Function {
    doc: FunctionDoc {
        name: "webhook",
        summary: "An HTTP server that gets alerts as JSON, for telemetry(). Slack and Mattermost show their field \"text\".",
        parameters: &[
            positional(
                "url",
                "\"https://chat.example.org/hook\"",
                "The webhook URL, which is visible to every user with the viewer role.",
            ),
            HEADERS,
        ],
        example: "webhook(\"https://chat.example.org/hook\", headers = {\"Authorization\": secret(\"chat\")})",
    },
    call: |call| {
        let endpoint = endpoint(call);
        component_if_valid(call, endpoint.map(|endpoint| Component::Alerts(AlertReceiver::Webhook { endpoint })))
    },
};

pub(crate) static EMAIL: Function = Function {
    doc: FunctionDoc {
        name: "email",
        summary: "Mailboxes that get alerts, for telemetry().",
        parameters: &[
            positional("to", "\"ops@example.org\"", "The recipient, or a list of them."),
            required("sender", "\"icefield@example.org\"", "The address of the sender."),
            required(
                "server",
                "\"smtps://mail.example.org\"",
                "The mail server: smtps://HOST, smtp://HOST:587?tls=required for STARTTLS, or smtp://HOST without TLS.",
            ),
            optional("login", "secret(\"mail\")", "None", "The secret with USER:PASSWORD."),
        ],
        example: "email(\"ops@example.org\", sender = \"icefield@example.org\", server = \"smtps://mail.example.org\")",
    },
    call: |call| {
        let to = call.field("to", |arg| if arg.is_list() { texts(arg) } else { Some(vec![arg.text()?]) });
        let sender = call.field("sender", |arg| arg.text());
        let server = call.field("server", |arg| arg.text());
        let login = call.field("login", secret_name);
        let email =
            to.zip(sender).zip(server).map(|((to, sender), server)| EmailReceiver { to, sender, server, login });
        component_if_valid(call, email.map(|email| Component::Alerts(AlertReceiver::Email(email))))
    },
};

/// Returns a component unless one of its arguments was invalid.
fn component_if_valid<'v>(call: &Call<'_, 'v>, component: Option<Component>) -> Outcome<'v> {
    Outcome::component(call.if_valid(component))
}

fn texts(arg: &Arg<'_, '_>) -> Option<Vec<String>> {
    arg.items(|item| item.text())
}

fn secret_name(arg: &Arg<'_, '_>) -> Option<SecretName> {
    arg.component("a call to secret()", secret)
}

fn collector(arg: &Arg<'_, '_>) -> Option<HttpEndpoint> {
    arg.component("a call to otlp()", |component| match component {
        Component::LogSink(SinkTarget::Otlp { endpoint }) => Some(endpoint),
        _ => None,
    })
}

fn receiver(arg: &Arg<'_, '_>) -> Option<AlertReceiver> {
    arg.component("a receiver: webhook(), email() or command([\"program\"])", |component| match component {
        Component::Alerts(receiver) => Some(receiver),
        Component::Health(health) => plain_command(health).map(|command| AlertReceiver::Command { command }),
        _ => None,
    })
}
