//! Machines that have only a public address, as in docs/vps.md.

use std::rc::Rc;

use icefield_acceptance::{Machine, Network, Shell, wait_for};

const VPS: &str = "203.0.113.1";

/// `db` listens on all addresses, and also on a port that it does not declare. `web` is healthy only if it finds `db` by name.
const FILE: &str = r#"
cluster("shop")
node("vps")
def serve(port):
    return "python3 -m http.server " + port
service("db", run = exec(["sh", "-c", serve("9999") + " & " + serve("5432")]), ports = {"sql": 5432}, health = tcp("sql"))
service("game", run = exec(["sh", "-c", serve("2300")]), ports = {"play": 2300}, public = ["play"], health = tcp("play"))
service("web", run = exec(["sh", "-c", serve("$PORT_HTTP")]), ports = {"http": dynamic()}, uses = ["db"],
    health = command(["curl", "--fail", "$DB_HOST:5432"], timeout = "5s"))
gateway("public", routes = [route("shop.test", to = "web")])
"#;

/// Responds to every DNS query with the query itself, marked as a response.
const NAME_SERVER: &str = r#"
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.9", 53))
while True:
    query, client = server.recvfrom(512)
    server.sendto(query[:2] + b"\x81\x80" + query[4:], client)
"#;

fn public_machine(network: &Rc<Network>, name: &str, address: &str) -> Machine {
    let machine = Machine::new(network, name);
    machine.shell().run(&format!("ip address flush dev eth0; ip address add {address}/24 dev eth0"));
    machine
}

fn install_vps(network: &Rc<Network>) -> Machine {
    let vps = public_machine(network, "vps", VPS);
    vps.copy_program();
    vps.shell().run("icefield install --new-cluster --git --yes");
    vps.shell().run(&format!("cat > icefield.star <<'END'{FILE}END\nicefield apply --yes"));
    vps
}

/// Fails unless exactly the ports `expected` of the VPS respond to `client`.
fn check_open(client: Shell, expected: &[u16]) -> Result<(), String> {
    let responds = |port: &u16| {
        client.try_run(&format!("curl --connect-timeout 2 --fail -H 'Host: shop.test' {VPS}:{port}")).is_ok()
    };
    let open: Vec<u16> = [80, 2300, 5432, 9999].into_iter().filter(responds).collect();
    if open == expected { Ok(()) } else { Err(format!("open are {open:?}")) }
}

#[test]
fn only_the_gateway_and_public_ports_are_open_to_the_outside() {
    let network = Network::new();
    let vps = install_vps(&network);
    let other = public_machine(&network, "other", "203.0.113.2");
    check_open(vps.shell(), &[80, 2300, 5432, 9999]).unwrap();
    check_open(other.shell(), &[80, 2300]).unwrap();
    // Debian's systemd-resolved answers LLMNR on all addresses.
    vps.shell().run("icefield cluster security check | grep 'listens on 0.0.0.0:5355'");
    vps.shell().run("echo LLMNR=no >> /etc/systemd/resolved.conf; systemctl restart systemd-resolved");
    let report = vps.shell().run("icefield cluster security check");
    assert!(["pass  2.7", "pass  2.8"].iter().all(|item| report.contains(item)), "{report}");

    // The machine's own firewall is reloaded, and a DHCP client takes over from systemd-resolved.
    vps.shell().run("systemctl stop icefield-agent; nft flush table inet icefield");
    let report = vps.shell().try_run("icefield cluster security check").unwrap_err();
    assert!(report.contains("has no rules"), "{report}");
    vps.shell()
        .run("nft flush ruleset; systemctl mask --now systemd-resolved; rm /etc/resolv.conf; : > /etc/resolv.conf");
    let report = vps.shell().try_run("icefield cluster security check").unwrap_err();
    assert!(report.contains("there is no nftables table") && report.contains("0.0.0.0:5432"), "{report}");
    vps.shell().run("systemctl start icefield-agent");
    wait_for("the firewall", || check_open(other.shell(), &[80, 2300]));
    wait_for("service names", || vps.shell().try_run("getent hosts db.icefield"));

    // The other name servers change.
    vps.shell().run(&format!("systemd-run python3 -c '{NAME_SERVER}'; echo nameserver 127.0.0.9 > /etc/resolv.conf"));
    wait_for("other names", || {
        vps.shell()
            .try_run("grep 127.0.0.77 /etc/resolv.conf; /opt/run busybox nslookup -type=a example.org 127.0.0.77")
    });

    // A service that declares the port of sshd must not lock the operator out, even if it comes while sshd is down.
    let git = r#"service("git", run = exec(["sleep", "1000"]), ports = {"ssh": 22})"#;
    vps.shell().run(&format!("systemctl stop ssh; echo '{git}' >> icefield.star; icefield apply --yes --no-wait"));
    wait_for("the conflict", || vps.shell().try_run("icefield status git | grep 'port 22 is in use'"));
    vps.shell().run("systemctl start ssh");
    other.shell().run(&format!("ssh-keyscan {VPS} | grep ssh-"));

    vps.shell().run("icefield install --on ssh://root@203.0.113.2 --yes");
    wait_for("a new node to be let in", || check_open(other.shell(), &[80, 2300, 5432, 9999]));
    vps.shell().run("icefield node remove other --force");
    wait_for("a removed node to be shut out", || check_open(other.shell(), &[80, 2300]));
}

mod platforms {
    use icefield_acceptance::faketime;

    use super::*;

    /// Installs a machine while its clock is off by `offset`, and then restarts it with the correct time.
    fn install_with_wrong_clock(offset: &str) -> Machine {
        let vps = public_machine(&Network::new(), "vps", VPS);
        let shell = vps.shell();
        let wrong = faketime(offset);
        vps.copy_dynamic_program();
        shell.run(&format!("systemctl set-environment {wrong}; {wrong} icefield install --new-cluster --git --yes"));
        vps.copy_program();
        shell.run("systemctl unset-environment LD_PRELOAD; systemctl restart 'icefield-*.service'");
        vps
    }

    #[test]
    fn the_address_is_found_without_iproute2() {
        let vps = public_machine(&Network::new(), "vps", VPS);
        vps.copy_program();
        let install =
            "unshare --mount sh -c 'mount --bind /dev/null /bin/ip && icefield install --new-cluster --dry-run'";
        let plan = vps.shell().run(install);
        assert!(plan.contains(&format!("as vps at {VPS}")), "{plan}");

        vps.shell().run("ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0");
        let refusal = vps.shell().try_run(install).unwrap_err();
        assert!(refusal.contains("install iproute2"), "{refusal}");
    }

    #[test]
    fn the_security_check_skips_daemons_in_containers() {
        let laptop = Machine::new(&Network::new(), "laptop");
        laptop.copy_program();
        let shell = laptop.shell();
        shell.run(
            "systemd-run unshare --pid --fork --mount-proc $(command -v icefield) server --new-cluster --name nested \
             --listen 127.0.0.1:7800 --data /root/nested",
        );
        wait_for("the server", || shell.try_run("test -e /root/nested/admin-token"));
        let report = shell.run("icefield cluster security check");
        assert!(report.contains("run this as root on each server and node"), "{report}");
    }

    #[test]
    fn a_loopback_listener_and_a_missing_command_are_explained() {
        const MISTAKES: &str = r#"
service("local", run = exec(["sh", "-c", serve("-b 127.0.0.1 $PORT_HTTP")]), ports = {"http": dynamic()}, health = tcp("http"))
service("missing", run = exec(["sh", "-c", "no-such-command"]))
"#;
        let vps = install_vps(&Network::new());
        let shell = vps.shell();
        shell.run(&format!("cat >> icefield.star <<'END'{MISTAKES}END\nicefield apply --yes --no-wait"));
        for (service, advice) in [("missing", "install it on the node"), ("local", "open only on 127.0.0.1")] {
            wait_for(advice, || shell.try_run(&format!("icefield status {service} | grep '{advice}'")));
        }
    }

    #[test]
    fn machines_rejoin_with_their_volumes_after_a_restore_without_secrets() {
        let network = Network::new();
        let vps = install_vps(&network);
        let other = public_machine(&network, "other", "203.0.113.2");
        let shell = vps.shell();
        let install_other = "icefield install --on ssh://root@203.0.113.2 --as-server --yes";
        shell.run(install_other);
        let store = r#"service("store", run = exec(["sleep", "1000"]), volumes = {"data": volume()})"#;
        let data = "/var/lib/icefield/agent/volumes/*/data";
        shell.run(&format!("echo '{store}' >> icefield.star; icefield apply --yes; cd {data}; echo kept > file"));
        shell.run("icefield cluster backup backup");
        other.shell().run("systemctl disable --now icefield-server");
        shell.run(&format!(
            "systemctl stop icefield-server
            mv /var/lib/icefield/server old
            icefield cluster restore backup --without-secrets --name vps --listen {VPS}:7700 --data /var/lib/icefield/server
            chown -R icefield-server: /var/lib/icefield/server
            systemctl start icefield-server"
        ));
        let login = format!("icefield login https://{VPS}:7700 < /var/lib/icefield/server/admin-token");
        wait_for("the restored server", || shell.try_run(&login));

        let with_token = format!("--server https://{VPS}:7700 --token $(icefield auth join-token create --node vps)");
        for arguments in ["", &with_token] {
            let refusal = shell.try_run(&format!("icefield install --yes {arguments}")).unwrap_err();
            assert!(refusal.contains("--rejoin lets it join"), "{refusal}");
        }
        shell.run("systemctl try-restart 'icefield-git*'; icefield auth join-token create --node vps > token");
        let rejoin = format!("icefield install --rejoin --yes --server https://{VPS}:7700 --token @token");
        shell.run(&rejoin);
        let refusal = shell.try_run(&rejoin).unwrap_err();
        assert!(refusal.contains("has already used this join token"), "{refusal}");
        let refusal = shell.try_run(install_other).unwrap_err();
        assert!(refusal.contains("--rejoin lets it join"), "{refusal}");
        shell.run(&format!("{install_other} --rejoin"));
        wait_for("the other server", || shell.try_run("icefield cluster member list | grep 'other.*alive'"));
        wait_for("the services", || shell.try_run("icefield apply --yes"));
        assert_eq!(shell.run("icefield exec store -- sh -c 'cat $VOLUME_DATA/file'"), "kept\n");
    }

    #[test]
    fn a_machine_that_was_installed_with_its_clock_in_local_time_works_once_that_is_corrected() {
        let vps = install_with_wrong_clock("+14h");
        let shell = vps.shell();
        shell.run(&format!("cat > icefield.star <<'END'{FILE}END"));
        wait_for("the services", || shell.try_run("icefield apply --yes --timeout 1m"));
    }

    #[test]
    fn a_machine_whose_certificates_have_expired_is_repaired_by_install() {
        let vps = install_with_wrong_clock("-35d");
        let shell = vps.shell();
        wait_for("the advice", || shell.try_run("icefield status | grep 'run `icefield install` for it again'"));
        shell.run("icefield install --git --yes");
        shell.run(&format!("cat > icefield.star <<'END'{FILE}END\nicefield apply --yes"));
        wait_for("the git endpoint", || shell.try_run(&format!("ssh-keyscan -p 7722 {VPS} | grep ssh-")));
        shell.run("icefield install --git --yes | grep already");
    }
}
