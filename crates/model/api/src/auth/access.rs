use std::fmt;

/// The authorization rule of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Everyone, even without a certificate or token.
    Anyone,
    /// The node named in the path, authenticated by mTLS.
    Node,
    /// The node that the path names, and users with the role admin.
    NodeOrAdmin,
    /// Any node or server, authenticated by mTLS. The operation acts on the caller itself.
    Machine,
    /// A server, authenticated by mTLS.
    Server,
    /// Every authenticated client: nodes, servers, and users with any role.
    Known,
    /// Users with any role.
    Viewer,
    /// Every role, with a token that is not limited to namespaces.
    ClusterViewer,
    /// Users with the role deployer or admin. If the token is limited to namespaces, a further check limits what it may change.
    Deployer,
    /// Users with the role deployer or admin, but only with a token for all namespaces.
    ClusterDeployer,
    /// Users with the role admin.
    Admin,
}

impl Access {
    /// Returns the identifier used in the OpenAPI document.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Anyone => "anyone",
            Self::Node => "node",
            Self::NodeOrAdmin => "node-or-admin",
            Self::Machine => "machine",
            Self::Server => "server",
            Self::Known => "known",
            Self::Viewer => "viewer",
            Self::ClusterViewer => "viewer-of-all",
            Self::Deployer => "deployer",
            Self::ClusterDeployer => "deployer-of-all",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Anyone => "everyone",
            Self::Node => "the node itself",
            Self::NodeOrAdmin => "the node itself and the role admin",
            Self::Machine => "a node or a server of the cluster",
            Self::Server => "a server of the cluster",
            Self::Known => "nodes, servers, and every role",
            Self::Viewer => "the role viewer",
            Self::ClusterViewer => "the role viewer, for all namespaces",
            Self::Deployer => "the role deployer",
            Self::ClusterDeployer => "the role deployer, for all namespaces",
            Self::Admin => "the role admin",
        })
    }
}
