use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One server of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The server's name.
    pub name: String,
    /// The URL at which the server is reached, without a trailing slash.
    pub api: String,
    /// The server that this one replaces once it has caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
}

impl Member {
    /// Creates a server with this name and URL.
    pub fn new(name: impl Into<String>, api: impl Into<String>) -> Self {
        Self { name: name.into(), api: api.into(), replaces: None }
    }
}

/// The servers that form a group together, sorted by name. Each of them is started with the same list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMembers(Vec<Member>);

impl InitialMembers {
    /// Creates the list from servers in any order.
    pub fn new(mut members: Vec<Member>) -> Self {
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Self(members)
    }

    /// Returns the servers' names.
    pub(super) fn names(&self) -> Vec<String> {
        self.0.iter().map(|member| member.name.clone()).collect()
    }

    /// Returns a server's Raft ID: its 1-based position in the list.
    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.0.iter().position(|member| member.name == name).map(|at| at as u64 + 1)
    }

    /// Returns all servers by Raft ID.
    pub(super) fn numbered(&self) -> BTreeMap<u64, Member> {
        (1..).zip(self.0.iter().cloned()).collect()
    }

    /// Returns the name of the group that the servers form, a hash of their names and URLs. It identifies messages that
    /// reached a server of another group by mistake, for example after a restart on a port that the other group had
    /// used.
    pub(super) fn group(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        for member in &self.0 {
            for part in [&member.name, &member.api] {
                hasher.update(part.as_bytes());
                hasher.update(b"\n");
            }
        }
        hasher.finalize().to_hex().to_string()
    }

    /// Returns the URLs of the servers.
    pub(super) fn addresses(&self) -> Addresses {
        Addresses(self.0.iter().map(|member| (member.name.clone(), member.api.clone())).collect())
    }
}

/// The current URLs of servers, by name. The URLs in the group's membership may be out of date, because servers can
/// move.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Addresses(BTreeMap<String, String>);

impl Addresses {
    /// Returns the same server with its current URL.
    pub(super) fn of(&self, member: &Member) -> Member {
        match self.0.get(&member.name) {
            Some(api) => Member { api: api.clone(), ..member.clone() },
            None => member.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str) -> Member {
        Member::new(name, format!("http://{name}"))
    }

    #[test]
    fn numbers_do_not_depend_on_the_order_given() {
        let one = InitialMembers::new(vec![member("b"), member("a"), member("c")]);
        let other = InitialMembers::new(vec![member("c"), member("b"), member("a")]);
        assert_eq!(one, other);
        assert_eq!(one.group(), other.group());
        assert_eq!(one.number("b"), Some(2));
        assert_eq!(one.numbered()[&2], member("b"));
        assert_eq!(one.number("d"), None);
        assert_ne!(one.group(), InitialMembers::new(vec![member("a"), member("b")]).group());
    }

    #[test]
    fn a_current_url_replaces_a_recorded_one() {
        let addresses = InitialMembers::new(vec![member("a")]).addresses();
        assert_eq!(addresses.of(&Member::new("a", "http://before")), member("a"));
        assert_eq!(addresses.of(&Member::new("b", "http://b")), member("b"));
    }
}
