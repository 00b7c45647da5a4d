//! The first hour on each Debian release: `install`, a pushed Dockerfile, and service names on the host.

use icefield_acceptance::{Machine, Network, System, wait_for};
use icefield_lab::{TestImage, require};

const DOCKERFILE: &str = r#"FROM busybox:1
RUN --mount=type=bind,source=page,target=/page mkdir /www && cat /page > /www/index.html
COPY --link page /www
EXPOSE 8000
CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]
"#;

const FLEET: &str = r#"cluster("c"); node("vps"); gateway("public", domain = "apps.test")"#;

fn push_a_dockerfile(system: System) -> [Machine; 2] {
    require::programs(&["git", "/bin/busybox"]);
    let network = Network::new();
    let laptop = Machine::workstation(&network, "laptop");
    let vps = Machine::with_system(&network, "vps", system);
    laptop.copy_program();
    laptop.serve_registry("library/busybox:1", &TestImage::busybox());
    vps.use_registry(laptop.address());
    // dpkg would ask which version of this file to keep.
    vps.shell().run("mkdir /etc/containers; echo '# Mine' > /etc/containers/registries.conf");
    let address = vps.address();
    let operator = laptop.shell();
    operator.run(&format!(
        "icefield install --on ssh://root@{address} --new-cluster --git --yes
        echo '{FLEET}' > icefield.star; icefield apply --yes
        icefield auth token create alice --role deployer --ssh-key .ssh/id_ed25519.pub
        git init -b main app; cd app; printf %s '{DOCKERFILE}' > Dockerfile; echo hello > page
        git add .; git -c user.name=Alice -c user.email=alice@apps.test commit --message First
        git push ssh://git@{address}:7722/app main"
    ));
    assert_eq!(operator.run(&format!("curl -sS -H 'Host: app.apps.test' {address}")), "hello\n");
    wait_for("service names", || vps.shell().try_run("getent hosts web.app.icefield"));
    [laptop, vps]
}

#[test]
fn a_dockerfile_is_pushed_to_debian_13_and_a_broken_runtime_gets_no_replicas() {
    let [laptop, vps] = push_a_dockerfile(System::Debian13);
    let shell = vps.shell();
    shell.run("podman --version | grep ' 5'; grep '^hosts:.* resolve' /etc/nsswitch.conf");
    shell.run("systemctl restart systemd-resolved; resolvectl query web.app.icefield");

    // The machine's OCI runtime breaks.
    let operator = laptop.shell();
    let replica = || operator.run("icefield status app/web --json | grep -E '\"(pid|restarts)\"'");
    let before = replica();
    operator.run("icefield node list | grep -E '^vps +[0-9.]+ +[a-z0-9_]+-linux +podman 5.*, crun 1'");
    shell.run("mount --bind /bin/false /usr/bin/crun");
    let install = format!("icefield install --on ssh://root@{} --new-cluster --git --yes", vps.address());
    let refusal = operator.try_run(&install).unwrap_err();
    assert!(refusal.contains("fails to run a test workload"), "{refusal}");
    wait_for("the condition", || operator.try_run("icefield status --json | grep driver-failed"));
    operator.run("icefield service scale app/web 2 --no-wait --allow-unplaced");
    wait_for("the explanation", || operator.try_run("icefield explain app/web/1 | grep 'failing driver container'"));
    shell.run("umount /usr/bin/crun; mv /usr/bin/podman /; systemctl restart icefield-agent");
    wait_for("the new cause", || operator.try_run("icefield status --json | grep 'needs Podman'"));
    shell.run("mv /podman /usr/bin");
    operator.run(&install);
    wait_for("the new replica", || operator.try_run("icefield exec app/web/1 -- true"));
    assert!(replica().starts_with(&before), "the running replica has changed");
}

#[test]
fn without_apt_the_missing_packages_are_named_and_nothing_changes() {
    let machine = Machine::new(&Network::new(), "vps");
    machine.copy_program();
    let shell = machine.shell();
    let refusal = shell.try_run("rm /usr/bin/apt-get; icefield install --new-cluster --yes").unwrap_err();
    assert!(refusal.contains(" nftables podman ") && refusal.contains("--no-packages"), "{refusal}");
    shell.run("test ! -e /var/lib/icefield -a ! -e /etc/systemd/system/icefield-server.service");
    shell.run("icefield install --new-cluster --no-packages --dry-run | grep 'lacks.* podman'");
}

mod platforms {
    use super::*;

    #[test]
    fn a_dockerfile_is_pushed_to_debian_12() {
        push_a_dockerfile(System::Debian12);
    }
}
