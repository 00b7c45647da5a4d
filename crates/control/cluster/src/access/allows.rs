use icefield_api::{Access, ErrorCode, Role};

use super::Caller;

/// An authorization failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denied {
    /// [`ErrorCode::Unauthenticated`] if the caller is unknown, [`ErrorCode::Forbidden`] if it is known and lacks the
    /// permission.
    pub code: ErrorCode,
    /// The role or identity that the request needs, and what the caller has instead.
    pub message: String,
}

/// Checks that `caller` may use an operation that needs `access`. `node` is the node in the request's path, if there is
/// one.
///
/// # Errors
/// Access is denied. The message names the required role, or why authentication failed.
pub fn allows(caller: &Caller, access: Access, node: Option<&str>) -> Result<(), Denied> {
    let allowed = match (access, caller) {
        (_, Caller::Local) | (Access::Anyone, _) => true,
        (Access::Node | Access::NodeOrAdmin, Caller::Node(name)) => node == Some(name.as_str()),
        (Access::Machine, Caller::Node(_) | Caller::Server(_)) | (Access::Server, Caller::Server(_)) => true,
        (Access::Viewer, Caller::User { .. }) => true,
        (Access::ClusterViewer, Caller::User { namespaces, .. }) => namespaces.is_empty(),
        (Access::Known, Caller::Node(_) | Caller::Server(_) | Caller::User { .. }) => true,
        (Access::Deployer, Caller::User { role, .. }) => *role >= Role::Deployer,
        (Access::ClusterDeployer, Caller::User { role, namespaces, .. }) => {
            *role >= Role::Deployer && namespaces.is_empty()
        }
        (Access::Admin | Access::NodeOrAdmin, Caller::User { role, .. }) => *role == Role::Admin,
        _ => false,
    };
    if allowed {
        return Ok(());
    }
    Err(match caller {
        Caller::Anonymous(reason) => Denied { code: ErrorCode::Unauthenticated, message: (*reason).to_owned() },
        Caller::User { name, role, namespaces } => {
            let only = match namespaces.is_empty() {
                true => String::new(),
                false => {
                    format!(" in namespaces {}", namespaces.iter().map(|n| n.as_str()).collect::<Vec<_>>().join(", "))
                }
            };
            let message = format!("permission denied: restricted to {access}, but {name} has the role {role}{only}");
            Denied { code: ErrorCode::Forbidden, message }
        }
        other => Denied {
            code: ErrorCode::Forbidden,
            message: format!("permission denied: restricted to {access}, but the caller is {other}"),
        },
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use icefield_api::OPERATIONS;
    use icefield_spec::Name;

    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn user(role: Role, namespaces: &[&str]) -> Caller {
        Caller::User { name: name("anna"), role, namespaces: namespaces.iter().map(|text| name(text)).collect() }
    }

    /// Tests every operation with every kind of caller.
    #[test]
    fn table() {
        let callers = [
            ("local", Caller::Local),
            ("nobody", Caller::Anonymous("the request has neither a token nor a certificate")),
            ("node n1", Caller::Node(name("n1"))),
            ("node n2", Caller::Node(name("n2"))),
            ("server", Caller::Server(name("s1"))),
            ("viewer", user(Role::Viewer, &[])),
            ("deployer of a namespace", user(Role::Deployer, &["shop"])),
            ("deployer", user(Role::Deployer, &[])),
            ("admin", user(Role::Admin, &[])),
        ];
        let mut table = String::new();
        for operation in OPERATIONS {
            let may = callers.iter().filter(|(_, caller)| allows(caller, operation.access, Some("n1")).is_ok());
            let may: Vec<&str> = may.map(|(words, _)| *words).collect();
            let _ = writeln!(table, "{:<18} {:<15} {}", operation.id, operation.access.as_str(), may.join(", "));
        }
        insta::assert_snapshot!(table);
    }

    #[test]
    fn denial_names_the_required_role_and_the_caller() {
        let denied = allows(&user(Role::Viewer, &[]), Access::Admin, None).unwrap_err();
        assert_eq!(denied.code, ErrorCode::Forbidden);
        assert_eq!(denied.message, "permission denied: restricted to the role admin, but anna has the role viewer");
        let denied = allows(&user(Role::Deployer, &["shop"]), Access::ClusterDeployer, None).unwrap_err();
        assert!(denied.message.ends_with("anna has the role deployer in namespaces shop"), "{}", denied.message);
        let denied = allows(&Caller::Anonymous("this token has expired"), Access::Viewer, None).unwrap_err();
        assert_eq!(denied.code, ErrorCode::Unauthenticated);
        assert_eq!(denied.message, "this token has expired");
    }

    #[test]
    fn a_node_cannot_act_as_another() {
        let node = Caller::Node(name("n1"));
        assert!(allows(&node, Access::Node, Some("n1")).is_ok());
        for other in [None, Some("n2"), Some("n%31"), Some("")] {
            assert_eq!(allows(&node, Access::Node, other).unwrap_err().code, ErrorCode::Forbidden);
        }
    }
}
