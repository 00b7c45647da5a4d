use std::fmt;

use crate::{BridgeName, Capability, Name, Revision, SystemGroup, SystemUser};

/// A privilege that a service requests and the node's operator must allow.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Privilege {
    /// To run as this user.
    User(SystemUser),
    /// To be in this group.
    Group(SystemGroup),
    /// To have this capability.
    Capability(Capability),
    /// To attach a microVM to this bridge of the host.
    Bridge(BridgeName),
}

impl Privilege {
    /// The entries in an agent's list of drivers that allow all users, all groups and all capabilities there.
    pub const ANY_DRIVERS: [&str; 3] = [SystemUser::ANY_DRIVER, "groups", "capabilities"];

    /// Returns the driver name that an agent advertises when its node allows this privilege.
    ///
    /// Servers reject a heartbeat with an entry that is neither a user nor a [`Name`]. So the few groups whose names cannot be part of one
    /// are listed by a hash.
    pub fn driver(&self) -> String {
        match self {
            Self::User(user) => user.driver(),
            Self::Group(group) if Name::new(group.as_str()).is_ok() => format!("group-{group}"),
            // No group's name begins with a digit, and no number with "0x".
            Self::Group(group) => format!("group-0x{}", Revision::of(group.as_str()).short()),
            Self::Capability(capability) => {
                format!("capability-{}", capability.name().to_ascii_lowercase().replace('_', "-"))
            }
            Self::Bridge(bridge) if Name::new(bridge.as_str()).is_ok() => format!("bridge-{bridge}"),
            Self::Bridge(bridge) => format!("bridge-0x{}", Revision::of(bridge.as_str()).short()),
        }
    }

    /// Returns the entry in an agent's list of drivers that allows everything of this kind there.
    pub const fn any_driver(&self) -> &'static str {
        let [users, groups, capabilities] = Self::ANY_DRIVERS;
        match self {
            Self::User(_) => users,
            Self::Group(_) => groups,
            // A service with NET_ADMIN could join any bridge by itself.
            Self::Capability(_) | Self::Bridge(_) => capabilities,
        }
    }

    /// Returns the option of `icefield agent` that allows this.
    pub fn option(&self) -> String {
        match self {
            Self::User(user) => format!("--allow-user {user}"),
            Self::Group(group) => format!("--allow-group {group}"),
            Self::Capability(capability) => format!("--allow-capability {capability}"),
            Self::Bridge(bridge) => format!("--allow-bridge {bridge}"),
        }
    }
}

impl fmt::Display for Privilege {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user) => write!(f, "user {user}"),
            Self::Group(group) => write!(f, "group {group}"),
            Self::Capability(capability) => write!(f, "capability {capability}"),
            Self::Bridge(bridge) => write!(f, "bridge {bridge}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_is_a_valid_name() {
        let group = |text: &str| Privilege::Group(text.parse().unwrap());
        assert_eq!(group("ssl-cert").driver(), "group-ssl-cert");
        assert_eq!(group("1500").driver(), "group-1500");
        let odd = ["_ssh", "a.b", "Docker", "docker-", "systemd_x", &"_".repeat(31)].map(|text| group(text).driver());
        let capabilities = Capability::all().map(|one| Privilege::Capability(one).driver());
        let any = [group("a").any_driver().to_owned(), "capabilities".to_owned()];
        for driver in odd.into_iter().chain(capabilities).chain(any) {
            assert!(Name::new(&driver).is_ok(), "{driver}");
        }
        assert_ne!(group("Docker").driver(), group("docker").driver());
    }
}
