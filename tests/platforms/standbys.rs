//! The copies of standbys on each file system, and on a disk that is too small.

use std::fs;
use std::time::UNIX_EPOCH;

use icefield_lab::LoopDisk;
use serde_json::Value;

use crate::common::capture::{assert_consistent, deploy, numbers};
use crate::common::conformance::Node;
use crate::common::secure::wait_for;

/// A node that runs `db`, and the node `n2`, each with a disk of its own.
struct Pair {
    node: Node,
    _disks: [LoopDisk; 2],
}

impl Pair {
    fn start(number: u8, file_system: &str) -> Self {
        let mut node = Node::new(number);
        node.lease = "5s";
        let disks =
            [node.data(), node.cluster.data("n2")].map(|data| LoopDisk::mount(&data.join("volumes"), file_system));
        node.join(&[]);
        let declare = |node: &Node, more: &str| {
            deploy(
                node,
                &format!("node('n2', cpu = 1, memory = '1GiB')\ncounter(exec(SCRIPT), MAPPED_WRITES, {more})"),
            );
        };
        declare(&node, "");
        node.cluster.join(&["n2"]);
        declare(&node, "standby = standby(max_loss = '30s')");
        let pair = Self { node, _disks: disks };
        pair.wait_for_copy();
        pair
    }

    /// Waits for a copy that was taken after this call.
    fn wait_for_copy(&self) {
        let now = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        self.until("a new copy", |status| status["standbys"][0]["copied_at"].as_u64() > Some(now));
    }

    fn until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.node.cluster.until(what, &["status", "--json"], condition)
    }

    /// Returns a number that is in all files of the standby's copy.
    fn copied_number(&self) -> u64 {
        self.node.shell("db", "rm $VOLUME_DATA/found");
        let acknowledged = numbers(&self.node, "$VOLUME_WAL/20")[0] - 1;
        self.wait_for_copy();
        acknowledged
    }

    fn assert_failed_over(&self, acknowledged: u64) {
        let is_moved = |replica: &Value| replica["node"] == "n2" && replica["state"] == "healthy";
        self.until("the failover", |status| is_moved(&status["services"][0]["replicas"][0]));
        assert_consistent(&self.node, acknowledged);
    }
}

#[test]
fn a_copy_shows_one_instant_on_each_file_system() {
    for (number, file_system) in [(221, "btrfs"), (222, "ext4")] {
        let mut pair = Pair::start(number, file_system);
        let acknowledged = pair.copied_number();
        pair.node.kill_agent();
        pair.assert_failed_over(acknowledged);
    }
}

#[test]
fn a_full_standby_alerts_and_keeps_its_last_copy_for_a_decision() {
    let mut pair = Pair::start(223, "ext4");
    let acknowledged = pair.copied_number();
    let ballast = pair.node.cluster.data("n2").join("volumes/.ballast");
    fs::write(&ballast, vec![1; 700 << 20]).unwrap();
    pair.node.shell("db", "head -c 300000000 /dev/urandom > $VOLUME_DATA/large");
    let says = |text: &'static str| move |status: &Value| status["conditions"].to_string().contains(text);
    pair.until("the alert", says("more than 30s behind: the disk of n2 is too full"));

    pair.node.kill_agent();
    let command = "icefield volume use db/0 n2 --allow-outdated";
    let status = pair.until("the question", says(command));
    assert!(says("of writes, more than its max_loss of 30s")(&status), "{status}");
    fs::remove_file(ballast).unwrap();
    pair.node.ok(&Vec::from_iter(command.split(' ').skip(1)));
    pair.assert_failed_over(acknowledged);
    wait_for("the event", || pair.node.ok(&["events"]).contains("failed over to n2, without the writes from"));
}
