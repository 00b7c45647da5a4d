//! Consistent copies of volumes in use. `./test platforms` covers other file systems and drivers, jobs and dumps.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use icefield_lab::LoopDisk;

use crate::common::capture::{check_consistency, deploy};
use crate::common::conformance::Node;
use crate::common::secure::wait_for;
use crate::common::volume_data;

#[test]
fn mapped_files_of_two_volumes_are_copied_at_one_instant() {
    let mut node = Node::new(201);
    let _disk = LoopDisk::mount(&node.data().join("volumes"), "ext4");
    node.join(&[]);
    deploy(&node, "counter(exec(SCRIPT), MAPPED_WRITES)");
    assert_eq!(check_consistency(&node), "copy");
}

#[test]
fn a_replica_is_thawed_whatever_is_killed() {
    let mut node = Node::new(202);
    node.join(&[]);
    let script = "while sleep 0.01; do echo >> $VOLUME_DATA/lines; done";
    deploy(&node, &format!(r#"program("db", exec(SCRIPT), "{script}", volumes = {{"data": volume()}})"#));
    let file = volume_data(&node.data(), "db/0").unwrap().join("lines");
    let lines = || fs::metadata(&file).map_or(0, |file| file.len());
    let freeze = |limit: &str| {
        let mut command = node.cluster.environment.command();
        command.args(["shim", "freeze", limit]).arg(node.data().join("replicas/db-0"));
        let mut helper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut results = BufReader::new(helper.stdout.take().unwrap()).lines();
        let first = results.next().unwrap().unwrap();
        (helper, first, lines())
    };

    let (mut helper, _, frozen_at) = freeze("500");
    wait_for("a hanging agent's freeze expires", || helper.try_wait().unwrap().is_some() && lines() > frozen_at);

    let (mut helper, result, frozen_at) = freeze("3600000");
    assert_eq!(result, r#"{"Ok":null}"#);
    helper.stdin = None;
    wait_for("a killed agent's freeze ends", || helper.try_wait().unwrap().is_some() && lines() > frozen_at);

    let (mut helper, _, frozen_at) = freeze("3600000");
    helper.kill().unwrap();
    helper.wait().unwrap();
    node.kill_agent();
    assert_eq!(lines(), frozen_at);
    node.start_agent();
    wait_for("the next agent thaws the replica", || lines() > frozen_at);
}
