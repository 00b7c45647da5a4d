//! A service whose files reveal a backup that was not taken at one instant.

use icefield_lab::require;

use super::conformance::Node;
use super::secure::wait_for;

/// Functions for the tests' files. The program of `counter` writes each number to forty files in turn, which alternate between two volumes.
/// Before it begins, it saves the numbers that it has found.
const PRELUDE: &str = r#"
def policy(**more):
    return backup(target = TARGET, schedule = "0 0 1 1 *", verify = False, **more)
def sh(script):
    return ["sh", "-c", script.replace("$", "$$")]
def program(name, run, script, **more):
    service(name, run = run, env = {"SCRIPT": script.replace("$", "$$")}, memory = "192MiB", stop_grace = "100ms", drain = "0s",
        update = rolling(healthy_for = "100ms", deadline = "5m"), **more)
SCRIPT = sh('eval "$SCRIPT"')
def writes(then = ":"):
    return 'n=1000000000; while :; do n=$((n + 1)); for file in $FILES; do echo $n 1<> $file; ' + then + '; done; done'
MAPPED_WRITES = """exec /usr/bin/python3 -c '
import itertools, mmap, os, sys
maps = [mmap.mmap(os.open(name, os.O_RDWR), 11) for name in sys.argv[1:]]
for n in itertools.count(1000000001):
    # Eight bytes are one store, so that no freeze falls between two parts of a number.
    for mapped in maps: mapped[2:10] = (b"%d" % n)[2:]
' $FILES"""
def counter(run, writer, **more):
    program("db", run, """
        for i in $(seq 20); do FILES="$FILES $VOLUME_DATA/$i $VOLUME_WAL/$i"; done
        cat $FILES > $VOLUME_DATA/found.new; mv $VOLUME_DATA/found.new $VOLUME_DATA/found
        for file in $FILES; do echo 1000000000 > $file; done
        """ + writer, volumes = {key: volume(size = "32MiB", backup = policy()) for key in ["data", "wal"]}, **more)
"#;

/// Applies `declarations`, with a directory as the target of backups.
pub(crate) fn deploy(node: &Node, declarations: &str) {
    require::program("restic");
    // The server writes to the target, and the node may be another machine.
    let target = node.cluster.environment.path("target");
    std::fs::create_dir_all(&target).unwrap();
    node.declare(&format!("TARGET = directory_target({target:?})\n{PRELUDE}\n{declarations}\n"));
    node.ok(&["apply", "--yes", "--impure"]);
}

/// Backs up the only owner of volumes, and returns the method.
pub(crate) fn back_up(node: &Node, owner: &str) -> String {
    node.ok(&["backup", "create", owner]);
    let listed = node.ok(&["backup", "list", "--json"]);
    let method = listed.split("\"method\"").nth(1).and_then(|rest| rest.split('"').nth(1));
    method.unwrap_or_else(|| panic!("{listed}")).to_owned()
}

/// Backs up and restores a `counter`, checks the restored files, and returns the method of the backup.
pub(crate) fn check_consistency(node: &Node) -> String {
    let last = || numbers(node, "$VOLUME_WAL/20").first().copied().unwrap_or_default();
    wait_for("the counter runs", || last() > 1_000_000_002);
    node.shell("db", "rm $VOLUME_DATA/found; sync");
    let acknowledged = last() - 1;
    let method = back_up(node, "db/0");
    let after = last();
    wait_for("the counter is thawed", || last() > after);
    assert!(numbers(node, "$VOLUME_DATA/found").is_empty(), "the backup has restarted the replica");

    node.ok(&["backup", "restore", "db/0", "--yes"]);
    assert_consistent(node, acknowledged);
    wait_for("the copies are deleted", || node.output_of(r#"ls -A "$DATA/volumes/.incomplete" 2>&1"#).is_empty());
    method
}

/// Returns the numbers in a file of a `counter`.
pub(crate) fn numbers(node: &Node, file: &str) -> Vec<u64> {
    node.shell("db", &format!("cat {file} || :")).lines().map(|line| line.parse().unwrap()).collect()
}

/// Waits for a `counter` to start on a copy, and asserts that this shows one instant, after it wrote `acknowledged`.
pub(crate) fn assert_consistent(node: &Node, acknowledged: u64) {
    wait_for("the copied files are read", || !numbers(node, "$VOLUME_DATA/found").is_empty());
    let found = numbers(node, "$VOLUME_DATA/found");
    assert_eq!(found.len(), 40);
    assert!(found.iter().rev().is_sorted() && found[0] - found[39] <= 1, "inconsistent: {found:?}");
    assert!(found[39] >= acknowledged, "{found:?} is older than {acknowledged}");
}
