//! `nixos()` with Debian's systemd, PostgreSQL and nginx in place of those of NixOS.

use icefield_lab::require;

use crate::common::conformance::{Node, Subject, conform};
use crate::common::secure::wait_for;
use crate::common::{assert_has, text};

fn node(number: u8) -> Node {
    require::root();
    require::programs(&["nix", "podman", "/bin/busybox", "/lib/systemd/systemd"]);
    let mut node = Node::new(number);
    let environment = &mut node.cluster.environment;
    environment.use_own_store();
    environment.set("ICEFIELD_NIXPKGS", "./nixos.nix");
    environment.write("nixos.nix", icefield_lab::NIXOS);
    environment.write("container-init.sh", include_str!("../../../nix/container-init.sh"));
    environment.write("debian.nix", include_str!("debian.nix"));
    environment.write("script.nix", include_str!("script.nix"));
    environment.write("shop.nix", include_str!("shop.nix"));
    node.join(&[]);
    node
}

#[test]
fn nixos_containers_conform() {
    let run = r#"nixos([nix_file("script.nix")])"#;
    conform(&mut node(40), &Subject { run, memory: 96, reports_exit: true, has_limits: true });
}

const SHOP: &str = r#"
service("shop", run = nixos([nix_file("shop.nix")]), ports = {"http": 80}, drain = "0s",
    files = [file("key", content = secret("key"))], env = {"RELEASE": var("release", default = "1")},
    update = rolling(healthy_for = "100ms"))
service("scratch", run = nixos([nix_file("script.nix")], ephemeral = True), update = rolling(healthy_for = "100ms"),
    env = {"SCRIPT": "exec sleep 1000", "RELEASE": var("release", default = "1")})
"#;

mod platforms {
    use super::*;

    #[test]
    fn postgresql_and_nginx_keep_their_state_and_a_failed_unit_raises_a_condition() {
        require::programs(&["nginx", "pg_ctlcluster"]);
        let node = node(39);
        node.declare(SHOP);
        node.run_with(&["secret", "set", "key"], "open sesame");
        node.apply(&[]);
        let first = node.healthy("shop");
        node.shell("shop", "/usr/lib/postgresql/*/bin/psql -U postgres -c \"create table orders as select 'tea'\"");
        wait_for("the timer's report", || node.page(&first, "").as_deref() == Some("tea\n"));

        // Its root is not the node's, and it sees only its own closure, which it cannot change.
        let store = node.cluster.environment.path("store");
        let in_store = |script: &str| node.shell("shop", &format!("cd {}; {script}", store.display()));
        assert_ne!(node.shell("shop", "awk '{ print $2 }' /proc/1/uid_map"), "0\n");
        assert_eq!(in_store("ls | grep -c -e '-debian$' -e '\\.drv$'"), "1\n");
        assert_eq!(in_store("cd *-debian; mount -o remount,bind,rw .; touch new || echo refused"), "refused\n");
        assert_eq!(in_store("stat -c %u:%g *-debian"), "0:0\n");
        assert_eq!(in_store("test -L *-link && ! cat *-link && echo dangling"), "dangling\n");

        let overwrite =
            "f=/run/icefield/files/key; mount -o remount,bind,rw $f; chmod +w $f; (echo > $f) || echo refused";
        assert_eq!(node.shell("shop", overwrite), "refused\n");

        node.healthy("scratch");
        let links = node.shell(
            "scratch",
            "systemd-run -p Type=oneshot -p PrivateNetwork=yes sh -c 'cat /proc/net/dev >/run/links'; cat /run/links",
        );
        assert!(links.contains("lo:") && !links.contains("eth0"), "{links}");
        // On the node, the paths of these cgroups exceed PATH_MAX.
        node.shell("scratch", "cd /sys/fs/cgroup; name=$(printf %02020d 1); mkdir $name $name/$name");
        node.shell("scratch", "touch /var/mark");
        node.shell("shop", "systemctl stop report.timer report.service; rm /srv/www/index.html");
        node.ok(&["apply", "--yes", "--impure", "-D", "release=2"]);
        let second = node.healthy("shop");
        wait_for("the same data", || node.page(&second, "").as_deref() == Some("tea\n"));
        let log = node.ok(&["logs", "shop", "--tail", "5000"]);
        assert_has(&log, &["received fast shutdown request", "database system is shut down"]);
        let unmounts: Vec<&str> =
            log.lines().filter(|line| line.contains("Unmounting") && line.contains("/store/")).collect();
        assert!(unmounts.is_empty(), "store paths were unmounted one by one: {unmounts:#?}");
        node.shell("scratch", "test $RELEASE = 2 && test ! -e /var/mark");

        node.shell("shop", "systemctl stop nginx");
        node.shell(
            "scratch",
            "systemd-run --no-block -u loop -p Restart=always -p 'ExecStartPre=timeout 3 sleep 9' true",
        );
        node.shell("scratch", "systemd-run -u periodic -p Restart=always -p RestartSec=1h true");
        let invalid =
            "echo ExecStart=a/b >/run/systemd/system/bad.service; systemd-run -p Wants=bad.service sleep 1000";
        node.shell("scratch", invalid);
        node.says("shop", "port http: ");
        let units = "scratch/0 has failed units: bad.service; restarting units: loop.service";
        wait_for("the condition", || node.ok(&["status"]).contains(units));
        node.healthy("scratch");
        node.shell("shop", "systemctl start nginx");
        node.healthy("shop");

        node.shell("shop", "systemctl kill --signal=KILL nginx");
        let failed = node.until("shop", "unhealthy", |replica| replica["state"] == "unhealthy");
        assert_has(text(&failed["message"]), &["failed units: nginx.service"]);
        node.declare("");
        node.apply(&[]);
        node.wait_for_cleanup();
    }
}
