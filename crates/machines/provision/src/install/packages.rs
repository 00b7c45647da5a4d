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
const PACKAGES: [(&str, &str, &[Role]); 16] = [
    ("bubblewrap", "command -v bwrap", &[GitEndpoint, Node]),
    ("ca-certificates", "test -e /etc/ssl/certs/ca-certificates.crt -o -d /etc/pki/tls", &[Server, Node]),
    ("catatonit", "command -v catatonit || test -e /usr/libexec/podman/catatonit -o -e /etc/NIXOS", &[Node]),
    ("conntrack", "command -v conntrack", &[Node]),
    ("git", "command -v git", &[GitEndpoint]),
    ("git-lfs", "command -v git-lfs", &[GitEndpoint]),
    ("iproute2", "command -v ip", &[Node]),
    ("keepalived", "command -v keepalived", &[Node]),
    ("nftables", "command -v nft", &[GitEndpoint, Node]),
    ("openssh-client", "command -v ssh", &[GitEndpoint]),
    ("podman", "command -v podman", &[GitEndpoint, Node]),
    ("restic", "command -v restic", &[Server, Node]),
    ("slirp4netns", "command -v slirp4netns", &[GitEndpoint, Node]),
    ("uidmap", "command -v newuidmap", &[GitEndpoint]),
    ("wireguard-go", "test -d /sys/module/wireguard || modprobe -qn wireguard || command -v wireguard-go", &[Node]),
    ("wireguard-tools", "command -v wg", &[Node]),
];

/// Returns a script that prints the packages that its machine lacks, one per line. That includes those whose installation was interrupted.
pub(super) fn list_missing() -> String {
    let is_complete = r#"is_complete() { ! dpkg-query -W -f '${db:Status-Status}' "$1" | grep 'unpacked\|half-'; }"#;
    let tests = PACKAGES.map(|(package, test, _)| {
        format!("{{ {test} && is_complete {package}; }} >/dev/null 2>&1 || echo {package}\n")
    });
    format!("{is_complete}\n{}", tests.concat())
}

/// Returns a script that installs `packages`. It completes an interrupted installation, and keeps the machine's configuration files.
pub(super) fn install(packages: &[String]) -> String {
    // A new machine often runs its first upgrade just now. Only `apt-get install` can wait for a lock.
    format!(
        r#"export DEBIAN_FRONTEND=noninteractive LC_ALL=C
        for try in $(seq 60); do
          errors=$(apt-get -qq update 2>&1) && break
          case $try:$errors in [1-5]:* | *' lock '*) sleep 5 ;; *) echo "$errors" >&2; break ;; esac
        done
        dpkg --configure --pending --force-confold >/dev/null 2>&1 || true
        apt-get -qq -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold install \
          --fix-broken --no-install-recommends --no-remove {} >/dev/null"#,
        packages.join(" ")
    )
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
