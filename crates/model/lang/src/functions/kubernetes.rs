use icefield_infra::{ControlPlane, Endpoint, KubernetesRole, WorkerCredentials};
use icefield_spec::IpRange;

use super::secret::secret;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional};

const ENDPOINT: ParameterDoc =
    positional("endpoint", "\"k8s.example.com:6443\"", "The host name or address of the API server, with its port.");

pub(crate) static KUBERNETES: Function = Function {
    doc: FunctionDoc {
        name: "kubernetes",
        summary: "Joins a pool's machines to a Kubernetes cluster as workers, instead of to Icefield. Pass it as the pool's join. token and \
         ca_hash are not needed if the same file declares the control plane.",
        parameters: &[
            ENDPOINT,
            optional("token", "secret(\"bootstrap-token\")", "None", "A kubeadm bootstrap token."),
            optional(
                "ca_hash",
                "\"sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\"",
                "None",
                "The CA certificate hash, as shown by `kubeadm token create --print-join-command`.",
            ),
        ],
        example: "pool(\"control\", base = kubernetes_control_plane(\"k8s.example.com:6443\"))\n\
                  pool(\"workers\", count = 200, join = kubernetes(\"k8s.example.com:6443\"))",
    },
    call: |call| {
        let endpoint = call.field("endpoint", endpoint);
        let token = call.field("token", |arg| match arg.value().unpack_str() {
            Some(_) => arg.reject(
                "credentials must not be written in plain text",
                "write secret(\"bootstrap-token\") instead".to_owned(),
            ),
            None => arg.component("secret()", secret),
        });
        let ca_hash = call.field("ca_hash", ca_hash);
        if call.has("token") || call.has("ca_hash") {
            call.require("token");
            call.require("ca_hash");
        }
        let credentials = token.zip(ca_hash).map(|(token, ca_hash)| WorkerCredentials { token, ca_hash });
        let role = call.if_valid(endpoint).map(|endpoint| KubernetesRole::Worker { endpoint, credentials });
        Outcome::component(role.map(|role| Component::Kubernetes(role, None)))
    },
};

pub(crate) static CONTROL_PLANE: Function = Function {
    doc: FunctionDoc {
        name: "kubernetes_control_plane",
        summary: "A NixOS base that runs the control plane of a new Kubernetes cluster. Pass it as the base of a single-machine pool.",
        parameters: &[
            ENDPOINT,
            optional("base", "\"std\"", "None", "The base to extend."),
            optional("pods", "\"10.32.0.0/12\"", "\"10.244.0.0/16\"", "The pod CIDR. Each node gets 256 addresses."),
            optional("services", "\"10.48.0.0/16\"", "\"10.96.0.0/12\"", "The Service CIDR."),
        ],
        example: "pool(\"control\", base = kubernetes_control_plane(\"k8s.example.com:6443\", base = \"std\"))",
    },
    call: |call| {
        let endpoint = call.field("endpoint", endpoint);
        let base = call.field("base", |arg| arg.name());
        let pods = call.field_or("pods", "10.244.0.0/16".into(), range);
        let services = call.field_or("services", "10.96.0.0/12".into(), range);
        let role = endpoint.map(|endpoint| KubernetesRole::ControlPlane(ControlPlane { endpoint, pods, services }));
        Outcome::component(role.map(|role| Component::Kubernetes(role, base)))
    },
};

fn endpoint(arg: &Arg<'_, '_>) -> Option<Endpoint> {
    let reject = |advice: &str| arg.reject::<()>("invalid API server address", advice.to_owned());
    arg.text()?.parse().map_err(reject).ok()
}

fn ca_hash(arg: &Arg<'_, '_>) -> Option<String> {
    let text = arg.text()?;
    match text.strip_prefix("sha256:") {
        Some(digits) if digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) => Some(text),
        _ => arg.reject("a hash is \"sha256:\" and 64 hexadecimal digits", None),
    }
}

fn range(arg: &Arg<'_, '_>) -> Option<String> {
    let text = arg.text()?;
    if text.contains('/') && text.parse::<IpRange>().is_ok() {
        return Some(text);
    }
    arg.reject("invalid CIDR", "write it like \"10.244.0.0/16\"".to_owned())
}
