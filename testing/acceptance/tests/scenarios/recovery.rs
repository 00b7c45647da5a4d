//! The drill of docs/disaster-recovery.md, and the runbooks of docs/operations.md for lost machines.

mod platforms {
    use icefield_acceptance::{Machine, Network, Operation, Scenario, wait_for};

    #[test]
    fn the_application_comes_back_after_all_machines_are_destroyed() {
        let mut scenario = Scenario::start();
        // The recovery key was exported before.
        scenario.perform(Operation::RotateCa);
        scenario.rehearse_recovery();
        scenario.recover_from_total_loss();
    }

    #[test]
    fn one_and_two_of_three_servers_are_reinstalled_under_their_names() {
        let network = Network::new();
        let one = Machine::new(&network, "one");
        let shell = one.shell();
        let wait = |script: &str| wait_for(script, || shell.try_run(script));
        let install = |name: &str, options: &str| {
            let machine = Machine::new(&network, name);
            shell.run(&format!("icefield install --on ssh://root@{} --as-server --yes {options}", machine.address()));
            machine
        };
        let wait_for_three = || {
            wait("test $(icefield cluster member list --json | grep -c '\"voter\": true') = 3");
            wait("! icefield status --json | grep -e -lost -e quorum-");
            shell.run("icefield apply --yes; icefield service restart web");
        };
        one.copy_program();
        shell.run(
            r#"icefield install --new-cluster --yes
            echo 'cluster("c"); [node(name) for name in ["one", "two", "three"]]' > icefield.star
            echo 'service("web", run = exec(["sleep", "inf"]), replicas = 3, spread = [spread("node", max = 1)])' >> icefield.star"#,
        );
        let [mut two, mut three] = ["two", "three"].map(|name| install(name, ""));
        wait_for_three();

        two.power_off();
        wait("icefield status > status; grep 'node two is lost' status; grep 'server two does not respond' status");
        two = install("two", "--rejoin");
        wait_for_three();

        two.power_off();
        three.power_off();
        shell.run("icefield cluster recover --yes");
        wait("test $(icefield status | grep -c -e 'node two is lost' -e 'node three is lost') -ge 2");
        let _machines = ["two", "three"].map(|name| install(name, "--rejoin"));
        wait_for_three();
    }
}
