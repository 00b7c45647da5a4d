//! The drill of docs/disaster-recovery.md. It is no [`crate::Operation`]: it loses the writes since the last backup, and no server is left
//! to send an alert.

use std::collections::BTreeSet;
use std::time::SystemTime;

use icefield_lab::S3Server;
use serde_json::Value;

use crate::client::Client;
use crate::fleet::Fleet;
use crate::{Machine, Scenario, wait_for};

impl Scenario {
    /// Restores the application on one spare machine, in the network of the running cluster and under the name of one of its machines.
    ///
    /// # Panics
    /// The copy lacks data or can take backups, or the original is disturbed.
    pub fn rehearse_recovery(&self) {
        let orders = self.back_up_database();
        let operator = self.fleet.operator();
        operator.run("icefield cluster backup; icefield cluster backup --verify");
        let spare = Machine::new(&self.fleet.network, "m1");
        let rehearse = |script: &str| operator.try_run(&format!("export ICEFIELD_HOME=~/rehearsal; {script}"));
        eprint!("{}", rehearse(&restore_command(&self.fleet, &spare)).unwrap());
        wait_for("the node", || rehearse("icefield status | grep ' 1/[0-9]* nodes ready'"));
        eprint!("{}", rehearse("icefield backup restore --all --yes").unwrap());
        check_orders(&Client::new(self.fleet.laptop.network_namespace(), vec![spare.address()]), &orders);
        for command in ["icefield backup create shop/db", "icefield cluster backup"] {
            let refusal = rehearse(command).expect_err("a rehearsal wrote to the backups");
            assert!(refusal.contains("restored"), "{refusal}");
        }

        self.watchdog.wait_for_alert("standby");
        self.watchdog.wait_for_no_alerts();
        self.settle();
        let requests = self.client.take_requests();
        assert!(requests.writes.failed.is_empty() && requests.reads.failed.is_empty(), "{requests:?}");
        assert_eq!(self.client.lost_writes(), Ok(Vec::new()));
    }

    /// Destroys all machines, the operator's login and the git repository, and brings the application back from the bucket.
    ///
    /// # Panics
    /// Anything that was backed up is missing, or the database starts without its data.
    pub fn recover_from_total_loss(mut self) {
        let orders = self.back_up_database();
        self.change_secret_and_wait_for_backup();
        let former_addresses = self.fleet.addresses();
        self.fleet.replace_all_machines();
        assert!(self.fleet.addresses().iter().all(|address| !former_addresses.contains(address)));
        let fleet = &self.fleet;
        let operator = fleet.operator();
        operator.run("rm -r shop icefield.star .config/icefield");

        let first = fleet.machines.values().next().unwrap();
        eprint!("{}", operator.run(&restore_command(fleet, first)));
        for name in fleet.machines.keys().skip(1) {
            fleet.install_on(name, "--as-server");
        }
        fleet.install_home();
        fleet.wait_for_status("services without volumes to run", |status| {
            status.service("shop/reports")?.check_settled(1)
        });
        for (name, machine) in fleet.nodes() {
            let volumes =
                machine.shell().run("cd /var/lib/icefield/agent; find . -maxdepth 3 -path './volumes/*/data'");
            assert_eq!(volumes, "", "{name} has created an empty volume");
        }
        eprint!("{}", operator.run("icefield backup restore --all --yes; icefield cluster promote --yes"));

        self.settle();
        check_orders(&self.client, &orders);
        assert_eq!(operator.run("icefield backup restore --all --yes"), "no volume is lost\n");
        self.app.check_clones(fleet);
        operator.run("mv clone shop");
        self.app.push_release(fleet);
        self.settle();
        operator.run("icefield cluster recovery-key | cmp - recovery.key");
        operator.run("icefield backup create shop/db; icefield cluster backup");
    }

    /// Returns the orders that the backup must have.
    fn back_up_database(&self) -> BTreeSet<u64> {
        let orders = self.client.acknowledged();
        self.fleet.operator().run("icefield backup create shop/db");
        orders
    }

    /// Makes a change that only the automatic backup after it has.
    fn change_secret_and_wait_for_backup(&mut self) {
        // No other change may still be waiting for its backup.
        self.fleet.operator().run("icefield cluster backup");
        let before = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
        self.app.rotate_key(&self.fleet);
        wait_for("a backup after the change", || {
            let backup = &self.fleet.operator().query::<Value>("status")?["cluster_backup"];
            let is_newer = backup["latest"]["time"].as_u64().is_some_and(|time| u128::from(time) > before);
            if is_newer { Ok(()) } else { Err(backup.to_string()) }
        });
    }
}

fn restore_command(fleet: &Fleet, machine: &Machine) -> String {
    format!(
        "export AWS_ACCESS_KEY_ID={} AWS_SECRET_ACCESS_KEY={}
        icefield install --on ssh://root@{} --new-cluster --restore s3:{} --recovery-key recovery.key --yes",
        S3Server::ACCESS_KEY,
        S3Server::SECRET_KEY,
        machine.address(),
        fleet.s3.bucket_url(),
    )
}

fn check_orders(client: &Client, expected: &BTreeSet<u64>) {
    let response = wait_for("the restored orders", || client.request("GET", "/orders"));
    let stored = response.lines().map(|order| order.parse().unwrap()).collect();
    let missing: Vec<_> = expected.difference(&stored).collect();
    assert!(!expected.is_empty() && missing.is_empty(), "orders from before the backup are missing: {missing:?}");
}
