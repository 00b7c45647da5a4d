//! `install` on a machine that is like NixOS in what matters to it: units and users cannot be added in the usual places.

use icefield_acceptance::{Machine, Network, wait_for};

#[test]
fn a_nixos_host_is_installed_over_ssh_and_survives_a_reboot() {
    let network = Network::new();
    let laptop = Machine::workstation(&network, "laptop");
    let mut host = Machine::new(&network, "host");
    laptop.copy_program();
    host.shell()
        .run("touch /etc/NIXOS; for path in /etc/systemd/system /etc/passwd; do mount -r --bind $path $path; done");

    let install = format!("icefield install --on ssh://root@{} --name db --new-cluster --yes", host.address());
    laptop.shell().run(&install);
    let arguments = host.shell().run("cat /var/lib/icefield/icefield-agent.arguments");
    assert!(arguments.starts_with("agent ") && arguments.contains("--node db"), "{arguments}");
    let processes = || host.shell().run("systemctl show -P MainPID icefield-agent icefield-server");
    let before = processes();
    laptop.shell().run(&install);
    assert_eq!(processes(), before);

    host.shell().run("sync");
    host.power_off();
    host.power_on();
    laptop
        .shell()
        .run(r#"echo 'cluster("c"); node("db"); service("idle", run = exec(["/bin/sleep", "inf"]))' > icefield.star"#);
    wait_for("the server and the agent", || laptop.shell().try_run("icefield apply --yes --timeout 20s"));
}
