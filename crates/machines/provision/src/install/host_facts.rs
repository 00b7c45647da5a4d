use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use icefield_api::ClusterVersion;
use icefield_pki::{Bundle, Chain, TokenId};
use icefield_spec::Timestamp;
use ring::digest::{Context, SHA256, digest};

use super::replace::ROLLBACK_TIMER;
use super::restore::MARKER;
use super::{AGENT_DATA, PACKAGED_BINARY, PROGRAM, SERVER_DATA, Shell, Unit, nixos, packages};
use crate::system::Context as _;

/// A script that prints [`HostFacts::addresses`]. A minimal Debian has no `ip`. Its `hostname` does not name the interfaces, so it is used
/// only if there is none to exclude.
const LIST_ADDRESSES: &str = r#"internal='^ *(docker|podman|cni|virbr|br-|icefield|ice-)'
    if command -v ip >/dev/null; then
      ip -o addr show scope global | awk -v internal="$internal" '$2 !~ internal && !/ lo:ice/ { sub("/.*", "", $4); print $4 }'
    elif ! grep -Eq "$internal" /proc/net/dev; then
      hostname -I
    fi"#;

/// The binary that is to be installed.
#[derive(Debug, Clone)]
pub struct Program {
    /// The local path.
    pub path: PathBuf,
    /// The hex-encoded SHA-256 checksum.
    pub sha256: String,
}

impl Program {
    /// Computes the checksum of the binary at `path`.
    ///
    /// # Errors
    /// The file cannot be read, or is neither an ELF binary nor a script with a shebang.
    pub fn read(path: &Path) -> io::Result<Self> {
        let hash = || {
            if !path.metadata()?.is_file() {
                return Err(io::Error::other("the binary is not a file"));
            }
            let mut file = File::open(path)?;
            let mut magic = Vec::new();
            file.by_ref().take(4).read_to_end(&mut magic)?;
            // The machine's shell would run any other file as a script, as root.
            if !magic.starts_with(b"\x7fELF") && !magic.starts_with(b"#!") {
                return Err(io::Error::other("not a Linux executable"));
            }
            let mut hash = Context::new(&SHA256);
            hash.update(&magic);
            let mut piece = vec![0; 256 << 10];
            loop {
                match file.read(&mut piece)? {
                    0 => return Ok(HEXLOWER.encode(hash.finish().as_ref())),
                    read => hash.update(&piece[..read]),
                }
            }
        };
        Ok(Self { path: path.to_owned(), sha256: hash().context(format_args!("read {}", path.display()))? })
    }

    /// Copies the binary to [`PROGRAM`] with the suffix `.new`, verifies its checksum, and checks that it runs and supports the
    /// `cluster` version. Without one, it must support the same version as the installed binary, or a newer one.
    pub(super) fn stage(&self, shell: &Shell, cluster: Option<ClusterVersion>) -> io::Result<()> {
        let (needed, refusal) = match cluster {
            Some(version) => (version.to_string(), "the cluster is at version $needed; it is too late to roll back"),
            None => (
                format!("$(supported {PROGRAM})"),
                "the installed one supports $needed; use the newer release, or roll back with \\`icefield cluster upgrade\\`",
            ),
        };
        let script = format!(
            r#"mkdir -p "$(dirname {PROGRAM})"; rm -f {PROGRAM}.new; cat > {PROGRAM}.new; chmod 755 {PROGRAM}.new; sync {PROGRAM}.new
            fail() {{ rm -f {PROGRAM}.new; echo "$1" >&2; exit 1; }}
            echo '{}  {PROGRAM}.new' | sha256sum -c --status || fail 'checksum mismatch after copying the binary'
            timeout 60 {PROGRAM}.new --version | grep -q '^icefield ' || fail 'the binary does not run there; ./dist builds a static one'
            supported() {{ timeout 60 "$1" --version 2>/dev/null | sed -n 's/.*(cluster version \([0-9]*\))$/\1/p' | grep . || echo 1; }}
            has=$(supported {PROGRAM}.new) needed={needed}
            [ "$has" -ge "$needed" ] || fail "the binary supports only cluster version $has, but {refusal}""#,
            self.sha256
        );
        shell.send(&script, &self.path).map(drop)
    }
}

/// Facts gathered from a machine before an install or upgrade.
#[derive(Debug, Clone, Default)]
pub struct HostFacts {
    /// The short hostname.
    pub host_name: String,
    /// Its addresses, excluding loopback, link-local, container bridge and cluster network addresses.
    pub addresses: Vec<IpAddr>,
    /// True if its init system is systemd.
    pub has_systemd: bool,
    /// True if the host runs NixOS.
    pub is_nixos: bool,
    /// The hash of [`PROGRAM`], if it exists.
    pub installed: Option<String>,
    /// The checksum of the binary installed by a package manager, if any.
    pub packaged: Option<String>,
    /// The units that run [`PROGRAM`].
    pub units: Vec<&'static str>,
    /// The name of the server that has joined from this machine; empty if its unit does not tell.
    pub server: Option<String>,
    /// True if that server has been a Raft member. An interrupted installation may have left only a certificate.
    pub server_has_state: bool,
    /// True if an installation has restored that state from a backup.
    pub server_was_restored: bool,
    /// True if that server has exited because it was removed from its cluster.
    pub server_was_removed: bool,
    /// The CAs that the server trusts.
    pub server_bundle: Option<Bundle>,
    /// The name of the node that has joined from this machine; empty if its unit does not tell.
    pub node: Option<String>,
    /// The time at which that node's certificate expires.
    pub node_expiry: Option<Timestamp>,
    /// The token with which that node has joined.
    pub node_token: Option<TokenId>,
    /// The CAs that the node trusts.
    pub node_bundle: Option<Bundle>,
    /// The Debian packages that any role needs, and whose programs the host lacks.
    missing_packages: Vec<String>,
    /// True if the host installs packages with APT.
    pub has_apt: bool,
    /// The address in the unit of its server, if the host still has that address.
    pub server_address: Option<IpAddr>,
    /// The unit file hashes of running units whose binary has not been replaced since they started.
    pub(super) running: Vec<String>,
    /// True if an upgrade is neither committed nor rolled back yet.
    pub is_upgrading: bool,
}

impl HostFacts {
    /// Gathers the facts of a machine without changing it.
    ///
    /// # Errors
    /// The machine is unreachable, or root access is denied.
    pub fn of(shell: &Shell) -> io::Result<Self> {
        let server = Unit::SERVER;
        let agent = Unit::AGENT;
        let git = Unit::GIT;
        let output = shell.run(&format!(
            r#"set +e
            command_of() {{ systemctl show -P ExecStart "$1" 2>/dev/null | grep -e " --" -e "path={PROGRAM} " || cat {arguments} 2>/dev/null; }}
            echo "host=$(uname -n)"
            echo "addresses=$({LIST_ADDRESSES} | xargs)"
            [ -d /run/systemd/system ] && echo systemd=
            units=/etc/systemd/system
            [ -e /etc/NIXOS ] && units={nixos_units} && echo nixos=
            [ -f {PROGRAM} ] && echo "installed=$(sha256sum < {PROGRAM} | cut -c -64)"
            [ -f {PACKAGED_BINARY} ] && echo "packaged=$(sha256sum < {PACKAGED_BINARY} | cut -c -64)"
            for unit in {server} {agent}; do command_of $unit | grep -q 'path={PROGRAM} ' && echo $unit=; done
            [ -f {SERVER_DATA}/identity.pem ] && echo "server=$(command_of {server} | sed -n 's/.* --name \([a-z0-9-]*\) .*/\1/p')"
            [ -f {SERVER_DATA}/server.json ] && echo state=
            [ -f {SERVER_DATA}/{MARKER} ] && echo restored=
            [ -f {AGENT_DATA}/identity.pem ] && echo "node=$(command_of {agent} | sed -n 's/.* --node \([a-z0-9-]*\) .*/\1/p')"
            echo "certificate=$(sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' {AGENT_DATA}/identity.pem 2>/dev/null | tr '\n' '|')"
            [ "$(systemctl show -P ExecMainStatus {server} 2>/dev/null)" = 5 ] && echo removed=
            echo "token=$(cat {AGENT_DATA}/joined-with 2>/dev/null)"
            echo "node-bundle=$(cat {AGENT_DATA}/bundle.pem 2>/dev/null | tr '\n' '|')"
            echo "server-bundle=$(cat {SERVER_DATA}/bundle.pem 2>/dev/null | tr '\n' '|')"
            echo "missing=$({{ {list_missing} }} | xargs)"
            command -v apt-get >/dev/null && echo apt=
            echo "listen=$(command_of {server} | sed -n 's/.* --listen \([^ ]*\) .*/\1/p')"
            for unit in {server} {agent} {git}; do
              program=$(readlink "/proc/$(systemctl show -P MainPID $unit 2>/dev/null)/exe") && [ -e "$program" ] &&
                [ "$(systemctl show -P NeedDaemonReload $unit)" = no ] &&
                echo "running-$unit=$(sha256sum < $units/$unit.service | cut -c -64)"
            done
            systemctl -q is-active {ROLLBACK_TIMER}.timer 2>/dev/null && echo upgrading=
            true"#, list_missing = packages::list_missing(), nixos_units = nixos::UNITS, arguments = nixos::arguments_file("$1"),
        ))?;
        let facts: BTreeMap<&str, &str> = output.lines().filter_map(|line| line.split_once('=')).collect();
        let text = |key: &str| facts.get(key).map(|value| (*value).to_owned());
        let pem = |key: &str| facts.get(key).map(|lines| lines.replace('|', "\n"));
        let bundle = |key: &str| Bundle::from_pem(&pem(key)?).ok();
        let addresses = facts.get("addresses").into_iter().flat_map(|line| line.split(' '));
        let addresses: Vec<IpAddr> = addresses.filter_map(|address| address.parse().ok()).collect();
        let listen = facts.get("listen").and_then(|listen| listen.parse::<SocketAddr>().ok());
        let words = |key: &str| text(key).unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        Ok(Self {
            host_name: text("host").unwrap_or_default().split('.').next().unwrap_or_default().to_lowercase(),
            server_address: listen.map(|listen| listen.ip()).filter(|address| addresses.contains(address)),
            addresses,
            has_systemd: facts.contains_key("systemd"),
            is_nixos: facts.contains_key("nixos"),
            installed: text("installed"),
            packaged: text("packaged"),
            units: [server, agent].into_iter().filter(|unit| facts.contains_key(unit)).collect(),
            server: text("server"),
            server_has_state: facts.contains_key("state"),
            server_was_restored: facts.contains_key("restored"),
            server_was_removed: facts.contains_key("removed"),
            node: text("node"),
            node_token: facts.get("token").and_then(|id| id.parse().ok()),
            node_expiry: pem("certificate").and_then(|pem| Some(Chain::from_pem(&pem).ok()?.expires())),
            node_bundle: bundle("node-bundle"),
            server_bundle: bundle("server-bundle"),
            missing_packages: words("missing"),
            has_apt: facts.contains_key("apt"),
            running: [server, agent, git].into_iter().filter_map(|unit| text(&format!("running-{unit}"))).collect(),
            is_upgrading: facts.contains_key("upgrading"),
        })
    }

    /// Returns true if the machine lacks the programs of this Debian package, which one of its roles may need.
    pub fn lacks(&self, package: &str) -> bool {
        self.missing_packages.iter().any(|missing| missing == package)
    }

    /// Returns true if the machine runs exactly this unit.
    pub(super) fn runs(&self, unit: &Unit) -> bool {
        self.running.contains(&HEXLOWER.encode(digest(&SHA256, unit.text.as_bytes()).as_ref()))
    }

    /// Picks the address to advertise: the only private IPv4 address, else the only IPv4 address, else the only address. Returns `None` if the
    /// choice is ambiguous.
    pub fn address(&self) -> Option<IpAddr> {
        let kinds: [fn(&IpAddr) -> bool; 3] =
            [|address| matches!(address, IpAddr::V4(v4) if v4.is_private()), IpAddr::is_ipv4, |_| true];
        let mut lists =
            kinds.into_iter().map(|is_kind| self.addresses.iter().copied().filter(is_kind).collect::<Vec<_>>());
        lists.find(|list| !list.is_empty()).filter(|list| list.len() == 1).map(|list| list[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::{Installation, Step};

    #[test]
    fn a_git_endpoint_on_nixos_waits_for_the_tools_of_its_base() {
        let installation = Installation {
            name: "db".parse().unwrap(),
            address: [10, 0, 0, 1].into(),
            server: true,
            git: true,
            is_nixos: true,
            agent: true,
            rejoins: false,
            retires_server: false,
            servers: Vec::new(),
            packages: Vec::new(),
            program: Program { path: "icefield".into(), sha256: String::new() },
            restore: None,
        };
        for (missing, starts) in [("git", false), ("bubblewrap", false), ("podman", true)] {
            let steps =
                installation.steps(&HostFacts { missing_packages: vec![missing.into()], ..HostFacts::default() });
            assert_eq!(steps.contains(&Step::StartGit), starts, "{missing}");
            assert_eq!(steps.contains(&Step::PrepareGit), !starts, "{missing}");
        }
    }

    #[test]
    fn an_address_is_chosen_only_if_there_is_no_doubt() {
        let choose = |all: &[&str]| {
            let facts =
                HostFacts { addresses: all.iter().map(|one| one.parse().unwrap()).collect(), ..HostFacts::default() };
            facts.address().map(|address| address.to_string())
        };
        assert_eq!(choose(&["203.0.113.9", "10.0.0.2", "2001:db8::1"]).as_deref(), Some("10.0.0.2"));
        assert_eq!(choose(&["203.0.113.9", "2001:db8::1"]).as_deref(), Some("203.0.113.9"));
        assert_eq!((choose(&["10.0.0.2", "192.168.1.2", "203.0.113.9"]), choose(&[])), (None, None));
    }
}
