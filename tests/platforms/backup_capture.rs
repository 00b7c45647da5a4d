//! Consistent copies on each file system and with each kind of writer, and dumps.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use icefield_lab::{LoopDisk, TestImage, require};

use crate::common::capture::{back_up, check_consistency, deploy};
use crate::common::conformance::Node;
use crate::common::secure::wait_for;
use crate::common::{assert_has, output, volume_data};

const CONTAINER: &str = r#"container(archive("image.tar"), SCRIPT, user = "web")"#;

fn node_with_image(number: u8) -> Node {
    require::programs(&["podman", "/bin/busybox"]);
    let node = Node::new(number);
    TestImage::busybox().write_archive(&node.cluster.environment.path("image.tar"));
    node
}

fn failed_backup(node: &Node) -> String {
    let outcome = node.run_with(&["backup", "create", "db/0"], "");
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    outcome.stderr
}

#[test]
fn btrfs_uses_snapshots_also_after_a_restore_and_an_import() {
    let mut node = Node::new(203);
    let volumes = node.data().join("volumes");
    let _disk = LoopDisk::mount(&volumes, "btrfs");
    node.join(&[]);
    deploy(&node, "counter(exec(SCRIPT), MAPPED_WRITES)");
    assert_eq!(check_consistency(&node), "snapshot");
    // Restic now skips the files whose metadata is unchanged.
    assert_eq!(back_up(&node, "db/0"), "snapshot");
    assert_eq!(check_consistency(&node), "snapshot");

    node.ok(&["volume", "export", "db/0", "db.tar"]);
    node.ok(&["volume", "import", "db/0", "db.tar", "--replace"]);
    assert_eq!(back_up(&node, "db/0"), "snapshot");
    // Two volumes, and their orphans from two restores.
    let subvolumes = || output(Command::new("btrfs").args(["subvolume", "list"]).arg(&volumes)).lines().count();
    wait_for("snapshots and replaced volumes are deleted", || subvolumes() == 6);

    node.shell("db", "btrfs subvolume create $VOLUME_DATA/nested && echo kept > $VOLUME_DATA/nested/file");
    assert_eq!(check_consistency(&node), "reflink");
    assert_eq!(node.shell("db", "cat $VOLUME_DATA/nested/file"), "kept\n");
}

#[test]
fn xfs_uses_reflinks() {
    let mut node = Node::new(204);
    let _disk = LoopDisk::mount(&node.data().join("volumes"), "xfs");
    node.join(&[]);
    deploy(&node, "counter(exec(SCRIPT), MAPPED_WRITES)");
    assert_eq!(check_consistency(&node), "reflink");
}

#[test]
fn a_container_is_frozen_between_its_health_checks() {
    let mut node = node_with_image(205);
    node.join(&[]);
    let check = r#"command(["sleep", "0.2"], interval = "200ms", timeout = "1m", grace = "3m", threshold = 1)"#;
    deploy(&node, &format!("counter({CONTAINER}, writes(), liveness = {check})"));
    check_consistency(&node);
}

#[test]
fn a_program_is_frozen_without_root() {
    let mut node = Node::new(206);
    node.run_as_nobody();
    node.join(&[]);
    deploy(&node, "counter(exec(SCRIPT), writes())");
    check_consistency(&node);
}

#[test]
fn a_job_volume_is_captured_between_attempts() {
    let mut node = Node::new(208);
    node.join(&[]);
    let script = "cd $VOLUME_DATA; test ! -e busy && touch busy && sleep 2 && rm busy";
    deploy(
        &node,
        &format!(r#"job("work", run = exec(sh("{script}")), volumes = {{"data": volume(backup = policy())}})"#),
    );
    node.ok(&["job", "run", "work"]);
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| back_up(&node, "work"));
        while !backup.is_finished() {
            node.ok(&["job", "run", "work"]);
        }
    });
    node.ok(&["backup", "restore", "work", "--yes"]);
    node.ok(&["job", "run", "work"]);
}

#[test]
fn a_capture_does_not_fill_the_disk() {
    let mut node = Node::new(209);
    let _disk = LoopDisk::mount(&node.data().join("volumes"), "ext4");
    node.join(&[]);
    for (dump, error) in
        [("", "a consistent copy needs"), (r#"dump = dump(["yes"], restore = ["cat"])"#, "must stay free")]
    {
        let script = "fallocate -l 550M $VOLUME_DATA/large; exec sleep 1000";
        let volumes = format!(r#"{{"data": volume(backup = policy({dump}))}}"#);
        deploy(&node, &format!(r#"program("db", exec(SCRIPT), "{script}", volumes = {volumes})"#));
        let large = volume_data(&node.data(), "db/0").unwrap().join("large");
        wait_for("the file exists", || fs::metadata(&large).is_ok_and(|file| file.size() == 550 << 20));
        assert_has(&failed_backup(&node), &["not enough disk space on the node", error]);
    }
}

#[test]
fn a_tar_dump_is_restored_as_files_of_the_containers_user() {
    let mut node = node_with_image(210);
    node.join(&[]);
    let volume = r#"volume(backup = policy(dump = dump(["tar", "-c", "-C", "$VOLUME_DATA", "rows"], format = "tar")))"#;
    deploy(&node, &format!(r#"program("db", {CONTAINER}, "exec sleep 1000", volumes = {{"data": {volume}}})"#));
    assert_has(&failed_backup(&node), &["tar failed with", "rows: No such file"]);
    let describe = "cd $VOLUME_DATA; stat -c '%u %g %a' . rows; md5sum rows";
    let before = node.shell("db", &format!("head -c 30000000 /dev/urandom > $VOLUME_DATA/rows; {describe}"));
    assert_eq!(back_up(&node, "db/0"), "tar");
    node.shell("db", "rm $VOLUME_DATA/rows");
    node.ok(&["backup", "restore", "db/0", "--yes"]);
    assert_eq!(node.shell("db", describe), before);
}

#[test]
fn a_load_that_fails_or_is_interrupted_starts_over_and_gets_no_traffic() {
    let mut node = node_with_image(211);
    node.join(&[]);
    let load =
        "cd $VOLUME_DATA; cat >> rows; touch waiting; until test -s status; do sleep 0.1; done; exit $(cat status)";
    let volume =
        format!(r#"volume(backup = policy(dump = dump(["cat", "$VOLUME_DATA/rows"], restore = sh("{load}"))))"#);
    deploy(&node, &format!(r#"program("db", {CONTAINER}, "exec sleep 1000", volumes = {{"data": {volume}}})"#));
    node.shell("db", "touch $VOLUME_DATA/rows");
    assert_has(&failed_backup(&node), &["wrote no data"]);
    let before = node.shell("db", "head -c 30000000 /dev/urandom | tee $VOLUME_DATA/rows | md5sum");
    assert_eq!(back_up(&node, "db/0"), "dump");
    node.ok(&["backup", "restore", "db/0", "--yes", "--no-wait"]);

    let volumes = node.data().join("volumes");
    let wait_for_load = || {
        let is_waiting = |volume: fs::DirEntry| fs::remove_file(volume.path().join("data/waiting")).is_ok();
        wait_for("a load has read its input", || fs::read_dir(&volumes).unwrap().flatten().any(is_waiting));
    };
    let wait_for_state = |node: &Node, state: &str, message: &str| {
        node.cluster.until(state, &["status", "--json"], |status| {
            let replica = &status["services"][0]["replicas"][0];
            replica["state"] == state && replica["message"].to_string().contains(message)
        });
    };
    wait_for_load();
    wait_for_state(&node, "running", "loading the restored dump");
    node.kill_agent();
    node.start_agent();
    wait_for_load();
    wait_for_state(&node, "running", "loading the restored dump");
    node.run_with(&["exec", "db/0", "--", "sh", "-c", "echo 3 > $VOLUME_DATA/status"], "");
    wait_for_load();
    wait_for_state(&node, "unhealthy", "sh failed with exit status: 3");
    assert_has(&node.ok(&["status", "--json"]), &["restore-failed"]);
    node.shell("db", "echo 0 > $VOLUME_DATA/status");
    wait_for_state(&node, "healthy", "");
    assert_eq!(node.shell("db", "md5sum < $VOLUME_DATA/rows"), before);
    assert!(!node.ok(&["status", "--json"]).contains("restore-failed"));

    let broken = volume.replace(load, "exit 4");
    deploy(&node, &format!(r#"program("db", {CONTAINER}, "exec sleep 1000", volumes = {{"data": {broken}}})"#));
    let outcome = node.run_with(&["backup", "restore", "db/0", "--yes"], "");
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert_has(&outcome.stderr, &["db/0 cannot load its restored dump: sh failed with exit status: 4"]);
}
