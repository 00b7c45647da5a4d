//! The Debian packages that each role of a machine needs.

use super::{HostFacts, Installation};

#[derive(Clone, Copy)]
enum Role {
    Server,
    GitEndpoint,
    Node,
}

use Role::{GitEndpoint, Node, Server};

/// Each package, with a shell command that succeeds if the machine has its equivalent, and with the roles that need it.
const PACKAGES: [(&str, &str, &[Role]); 17] = [
    ("bubblewrap", "command -v bwrap", &[GitEndpoint]),
    ("ca-certificates", "test -e /etc/ssl/certs/ca-certificates.crt -o -d /etc/pki/tls", &[Server, Node]),
    ("catatonit", "command -v catatonit || test -e /usr/libexec/podman/catatonit -o -e /etc/NIXOS", &[Node]),
    ("conntrack", "command -v conntrack", &[Node]),
    ("git", "command -v git", &[GitEndpoint]),
    ("git-lfs", "command -v git-lfs", &[GitEndpoint]),
    ("iproute2", "command -v ip", &[GitEndpoint, Node]),
    ("keepalived", "command -v keepalived", &[Node]),
    ("nftables", "command -v nft", &[Node]),
    ("openssh-client", "command -v ssh", &[GitEndpoint]),
    ("podman", "command -v podman", &[GitEndpoint, Node]),
    ("python3-venv", "python3 -I -c 'import ensurepip' || test -e /etc/NIXOS", &[Node]),
    ("restic", "command -v restic", &[Server, Node]),
    ("slirp4netns", "command -v slirp4netns", &[GitEndpoint]),
    ("uidmap", "command -v newuidmap", &[GitEndpoint]),
    ("wireguard-go", "test -d /sys/module/wireguard || modprobe -qn wireguard || command -v wireguard-go", &[Node]),
    ("wireguard-tools", "command -v wg", &[Node]),
];

/// Returns a script that prints the packages that its machine lacks, one per line.
pub(super) fn list_missing() -> String {
    PACKAGES.map(|(package, test, _)| format!("{{ {test}; }} >/dev/null 2>&1 || echo {package}\n")).concat()
}

impl Installation {
    /// Returns the packages that this installation needs, and that a machine with these `facts` lacks.
    pub fn missing_packages(&self, facts: &HostFacts) -> Vec<String> {
        let has_role = |role: &Role| match role {
            Server => self.server,
            GitEndpoint => self.git,
            Node => self.agent,
        };
        let missing = PACKAGES.iter().filter(|(package, _, roles)| facts.lacks(package) && roles.iter().any(has_role));
        missing.map(|(package, ..)| (*package).to_owned()).collect()
    }
}
