//! The manifests that install the Icefield scheduler.

use data_encoding::BASE64;
use icefield_spec::Revision;
use serde_json::{Value, json};

use crate::controller::ungate_pods;
use crate::kinds::Kind;
use crate::manifests::{Object, ObjectId, keys};
use crate::{ApiError, Kubernetes};

/// The namespace of the Icefield scheduler.
pub const NAMESPACE: &str = "icefield-system";
/// The name of all its objects.
pub const NAME: &str = "icefield-scheduler";
/// The webhook's container port.
pub const PORT: u16 = 8443;

/// The scheduler's ClusterRole rules, as (kinds, verbs). It cannot read Secrets or ConfigMaps, or modify nodes.
const CLUSTER_ROLE_RULES: [(&[&str], &[&str]); 4] = [
    (&["Pod"], &["list", "watch", "patch", "delete"]),
    (&["Node"], &["list", "watch"]),
    (&["Service", "Job", "StatefulSet", "DaemonSet"], &["list", "patch"]),
    (&["Deployment"], &["list", "patch", "create", "delete"]),
];

/// The Role rules for its own objects.
const ROLE_RULES: [(&[&str], &[&str]); 2] = [(&["Lease"], &["get", "patch"]), (&["Secret"], &["get"])];

/// The place where the Icefield scheduler runs.
#[derive(Debug, Clone)]
pub enum Location {
    /// In two pods with this image, whose entry point is `icefield-kubernetes`.
    Image(String),
    /// Outside of the cluster. The API server reaches it at this host and port.
    Address(String, u16),
}

fn object(kind: &str, mut fields: Value) -> Object {
    let kind = Kind::named(kind).expect("KINDS lists every kind that the scheduler installs");
    fields["apiVersion"] = kind.api_version.into();
    fields["kind"] = kind.name.into();
    fields["metadata"] = match kind.name {
        "Namespace" => json!({ "name": NAMESPACE }),
        _ if kind.is_namespaced => json!({ "name": NAME, "namespace": NAMESPACE }),
        _ => json!({ "name": NAME }),
    };
    Object(fields)
}

fn role(kind: &str, permissions: &[(&[&str], &[&str])]) -> [Object; 2] {
    let rules = permissions.iter().flat_map(|(kinds, verbs)| {
        kinds.iter().filter_map(|name| Kind::named(name)).map(move |of| {
            let group = of.api_version.split_once('/').map_or("", |(group, _)| group);
            let mut rule = json!({ "apiGroups": [group], "resources": [of.plural], "verbs": verbs });
            if kind == "Role" {
                rule["resourceNames"] = json!([NAME]);
            }
            rule
        })
    });
    let binding = json!({
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": NAME },
        "subjects": [{ "kind": "ServiceAccount", "namespace": NAMESPACE, "name": NAME }],
    });
    [object(kind, json!({ "rules": rules.collect::<Vec<_>>() })), object(&format!("{kind}Binding"), binding)]
}

/// Returns the webhooks for pods with the label, and for all pods of namespaces with it.
fn webhooks(client: &Value) -> Object {
    let label =
        |operator| json!({ "key": keys::PLACEMENT, "operator": operator, "values": [keys::PLACEMENT_LABEL_VALUE] });
    let others =
        json!({ "key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system", NAMESPACE] });
    let webhook = |name: &str, namespaces: Value, pods: Value| {
        json!({
            "name": format!("{name}.placement.icefield.dev"),
            "clientConfig": client,
            "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"] }],
            "namespaceSelector": { "matchExpressions": namespaces },
            "objectSelector": { "matchExpressions": pods },
            "failurePolicy": "Ignore",
            "timeoutSeconds": 2,
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        })
    };
    let unlabelled = json!([{ "key": keys::PLACEMENT, "operator": "DoesNotExist" }]);
    let both = [
        webhook("pods", json!([others]), json!([label("In")])),
        webhook("namespaces", json!([others, label("In")]), unlabelled),
    ];
    object("MutatingWebhookConfiguration", json!({ "webhooks": both }))
}

fn pods(image: &str, certificate: &str) -> [Object; 3] {
    let labels = json!({ "app.kubernetes.io/name": NAME });
    let selector = json!({ "matchLabels": labels });
    let container = json!({
        "name": "scheduler",
        "image": image,
        "args": ["scheduler", "run"],
        "ports": [{ "name": "https", "containerPort": PORT }],
        "resources": { "requests": { "cpu": "100m", "memory": "256Mi" } },
        "readinessProbe": { "httpGet": { "path": "/healthz", "port": PORT, "scheme": "HTTPS" }, "periodSeconds": 2 },
        "livenessProbe": { "httpGet": { "path": "/metrics", "port": PORT, "scheme": "HTTPS" }, "timeoutSeconds": 5 },
        "securityContext": { "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] } },
    });
    let spread = json!({ "topologyKey": keys::HOSTNAME, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector });
    let template = json!({
        "metadata": { "labels": labels, "annotations": { "icefield.dev/certificate": Revision::of(certificate).short() } },
        "spec": {
            "serviceAccountName": NAME,
            "securityContext": { "runAsUser": 65532, "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } },
            "topologySpreadConstraints": [spread],
            "containers": [container],
        },
    });
    [
        object("Deployment", json!({ "spec": { "replicas": 2, "selector": selector, "template": template } })),
        object(
            "Service",
            json!({ "spec": { "selector": labels, "ports": [{ "name": "https", "port": 443, "targetPort": PORT }] } }),
        ),
        object("PodDisruptionBudget", json!({ "spec": { "selector": selector, "maxUnavailable": 1 } })),
    ]
}

/// Returns the objects of the Icefield scheduler in the order in which they are applied, with a new key for its webhook.
///
/// # Errors
/// The address is not a valid name for a certificate.
pub fn objects(location: &Location) -> Result<Vec<Object>, rcgen::Error> {
    let (host, mut client) = match location {
        Location::Image(_) => (
            format!("{NAME}.{NAMESPACE}.svc"),
            json!({ "service": { "namespace": NAMESPACE, "name": NAME, "path": "/gate" } }),
        ),
        Location::Address(host, port) => {
            let authority = if host.contains(':') { format!("[{host}]") } else { host.clone() };
            (host.clone(), json!({ "url": format!("https://{authority}:{port}/gate") }))
        }
    };
    let made = rcgen::generate_simple_self_signed([host])?;
    let [certificate, key] =
        [made.cert.pem(), made.signing_key.serialize_pem()].map(|pem| BASE64.encode(pem.as_bytes()));
    client["caBundle"] = certificate.as_str().into();
    let mut objects =
        vec![object("Namespace", json!({})), object("ServiceAccount", json!({})), object("Lease", json!({}))];
    objects.push(object(
        "Secret",
        json!({ "type": "kubernetes.io/tls", "data": { "tls.crt": certificate, "tls.key": key } }),
    ));
    objects.extend(role("ClusterRole", &CLUSTER_ROLE_RULES).into_iter().chain(role("Role", &ROLE_RULES)));
    if let Location::Image(image) = location {
        objects.extend(pods(image, &certificate));
    }
    objects.push(webhooks(&client));
    Ok(objects)
}

/// Uninstalls the scheduler, keeping its namespace. Returns the number of pods that were ungated.
pub async fn uninstall(api: &Kubernetes) -> Result<usize, ApiError> {
    let kinds = [
        "MutatingWebhookConfiguration",
        "Deployment",
        "Service",
        "PodDisruptionBudget",
        "ClusterRoleBinding",
        "ClusterRole",
        "RoleBinding",
        "Role",
        "Secret",
        "Lease",
        "ServiceAccount",
    ];
    for id in kinds.map(|kind| ObjectId::new(kind, NAMESPACE, NAME)) {
        if let Some(live) = api.get(&id).await? {
            api.delete(&id, live.text("/metadata/uid")).await?;
        }
    }
    ungate_pods(api, 0).await
}
