//! The kinds of objects that Icefield reads or writes.

/// A Kubernetes kind and its API path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) api_version: &'static str,
    pub(crate) plural: &'static str,
    pub(crate) is_namespaced: bool,
    /// True if objects that are no longer declared are deleted. Those with data never are.
    pub(crate) is_pruned: bool,
}

const fn pruned(api_version: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { name, api_version, plural, is_namespaced: true, is_pruned: true }
}

const fn kept(api_version: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { is_pruned: false, ..pruned(api_version, name, plural) }
}

const fn global(kind: Kind) -> Kind {
    Kind { is_namespaced: false, ..kind }
}

const RBAC: &str = "rbac.authorization.k8s.io/v1";
const GATEWAY: &str = "gateway.networking.k8s.io/v1";

pub(crate) const KINDS: [Kind; 37] = [
    global(kept("v1", "Namespace", "namespaces")),
    global(kept("v1", "Node", "nodes")),
    kept("v1", "Pod", "pods"),
    kept("v1", "Secret", "secrets"),
    kept("v1", "PersistentVolumeClaim", "persistentvolumeclaims"),
    pruned("v1", "ConfigMap", "configmaps"),
    pruned("v1", "ResourceQuota", "resourcequotas"),
    pruned("v1", "Service", "services"),
    pruned("v1", "ServiceAccount", "serviceaccounts"),
    pruned("apps/v1", "Deployment", "deployments"),
    pruned("apps/v1", "StatefulSet", "statefulsets"),
    pruned("apps/v1", "DaemonSet", "daemonsets"),
    pruned("batch/v1", "Job", "jobs"),
    pruned("batch/v1", "CronJob", "cronjobs"),
    pruned("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers"),
    pruned("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets"),
    pruned("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies"),
    kept("networking.k8s.io/v1", "Ingress", "ingresses"),
    global(pruned("scheduling.k8s.io/v1", "PriorityClass", "priorityclasses")),
    global(pruned("node.k8s.io/v1", "RuntimeClass", "runtimeclasses")),
    kept("coordination.k8s.io/v1", "Lease", "leases"),
    kept(RBAC, "Role", "roles"),
    kept(RBAC, "RoleBinding", "rolebindings"),
    global(kept(RBAC, "ClusterRole", "clusterroles")),
    global(kept(RBAC, "ClusterRoleBinding", "clusterrolebindings")),
    global(kept("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations")),
    global(kept(GATEWAY, "GatewayClass", "gatewayclasses")),
    pruned(GATEWAY, "Gateway", "gateways"),
    pruned(GATEWAY, "HTTPRoute", "httproutes"),
    pruned(GATEWAY, "TCPRoute", "tcproutes"),
    pruned(GATEWAY, "UDPRoute", "udproutes"),
    pruned("gateway.networking.k8s.io/v1beta1", "ReferenceGrant", "referencegrants"),
    pruned("cert-manager.io/v1", "Issuer", "issuers"),
    pruned("cert-manager.io/v1", "Certificate", "certificates"),
    pruned("security.istio.io/v1", "PeerAuthentication", "peerauthentications"),
    pruned("security.istio.io/v1", "AuthorizationPolicy", "authorizationpolicies"),
    pruned("networking.istio.io/v1", "DestinationRule", "destinationrules"),
];

/// The kinds that have rollouts.
pub(crate) const WORKLOADS: [&str; 4] = ["Deployment", "StatefulSet", "DaemonSet", "Job"];

impl Kind {
    pub(crate) fn named(name: &str) -> Option<Self> {
        KINDS.into_iter().find(|kind| kind.name == name)
    }

    /// Returns the path of its group and version.
    pub(crate) fn root(self) -> String {
        format!("/{}/{}", if self.api_version == "v1" { "api" } else { "apis" }, self.api_version)
    }
}
