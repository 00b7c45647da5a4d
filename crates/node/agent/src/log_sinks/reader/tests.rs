use std::fs::{self, OpenOptions};
use std::time::SystemTime;

use icefield_runtime::log::{LogLimits, RotatingLog};
use icefield_runtime::time::unix_time;
use icefield_spec::SinkTarget;
use proptest::prelude::*;

use super::*;
use crate::replica::archived_logs::{ArchivedLogs, LogRetention};

/// A limit at which few lines fill a file.
const SMALL: LogLimits = LogLimits { file_bytes: 20, files: 4 };

struct Node {
    directory: tempfile::TempDir,
    reader: Reader,
}

impl Node {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let reader = reader(&DataDir::new(directory.path()));
        Self { directory, reader }
    }

    fn dirs(&self) -> DataDir {
        DataDir::new(self.directory.path())
    }

    fn log(&self, replica: &str) -> PathBuf {
        let dirs = self.dirs().replica(&id(replica));
        fs::create_dir_all(dirs.root()).unwrap();
        dirs.log()
    }

    fn write(&self, replica: &str, limits: LogLimits, lines: &[&str]) {
        let pieces = lines.iter().map(|line| {
            // Files are told apart by the millisecond in which they begin.
            std::thread::sleep(Duration::from_millis(2));
            (unix_time(), (*line).to_owned())
        });
        let mut log = RotatingLog::new(self.log(replica), limits);
        pieces.for_each(|(at, text)| log.write_at(at, text.as_bytes()));
    }

    /// Continues with the progress on disk, like the next agent.
    fn restart(&mut self) {
        self.reader = reader(&self.dirs());
    }

    fn next(&mut self) -> Batch {
        self.reader.next(&sink(), 100)
    }

    /// Returns everything that is new, as the sink accepts it.
    fn rest(&mut self) -> String {
        let mut all = String::new();
        loop {
            let batch = self.next();
            if batch.lines.is_empty() {
                return all;
            }
            all.extend(batch.lines.iter().map(|line| format!("{} ", line.text)));
            self.reader.accept(batch);
        }
    }
}

fn id(replica: &str) -> ReplicaId {
    replica.parse().unwrap()
}

fn reader(dirs: &DataDir) -> Reader {
    let name: ServiceName = "central".parse().unwrap();
    Reader::new(dirs.clone(), name.clone(), Checkpoint::open(dirs, &name, &sink()))
}

fn sink() -> LogSink {
    let to = SinkTarget::Command { command: vec!["cat".into()] };
    LogSink { namespace: None, services: vec!["web".parse().unwrap()], to, secrets: BTreeMap::new() }
}

#[test]
fn each_line_comes_once_and_in_order() {
    let mut node = Node::new();
    node.write("web/0", SMALL, &["a\n", "b\n", "c\n"]);
    node.write("other/0", SMALL, &["not for the sink\n"]);
    let batch = node.next();
    assert_eq!(batch.lines.len(), 3);
    assert!(batch.lines.is_sorted_by_key(|line| line.nanos) && batch.lines[0].replica == id("web/0"));
    drop(batch);
    assert_eq!(node.rest(), "a b c ", "it was not accepted");
    node.write("web/0", SMALL, &["ddddddddd\n", "eeeeeeeee\n", "fffffffff\n"]);
    assert!(node.log("web/0").with_extension("1").exists());
    node.restart();
    assert_eq!(node.rest(), "ddddddddd eeeeeeeee fffffffff ");
    assert_eq!((node.rest(), node.reader.take_lost_bytes()), (String::new(), 0));
}

#[test]
fn output_from_before_the_sink_is_not_sent() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node { reader: reader(&DataDir::new(directory.path())), directory };
    fs::remove_file(node.dirs().log_sinks().join("central.json")).unwrap();
    node.write("web/0", SMALL, &["early\n"]);
    std::thread::sleep(Duration::from_millis(2));
    let mut node = Node { reader: reader(&node.dirs()), ..node };
    node.write("web/0", SMALL, &["late\n"]);
    assert_eq!(node.rest(), "late ");
}

#[test]
fn deleted_output_is_counted() {
    let mut node = Node::new();
    node.write("web/0", SMALL, &["first\n"]);
    assert_eq!(node.rest(), "first ");
    node.write("web/0", SMALL, &["012345678\n"; 3]);
    assert!(!node.next().lines.is_empty(), "the sink is away");
    node.restart();
    node.write("web/0", SMALL, &["987654321\n"; 8]);
    assert_eq!(node.rest(), "987654321 ".repeat(8));
    assert_eq!(node.reader.take_lost_bytes(), 30);
    fs::remove_dir_all(node.dirs().replicas()).unwrap();
    assert_eq!((node.rest(), node.reader.take_lost_bytes()), (String::new(), 0));
}

#[test]
fn the_last_lines_of_a_removed_replica_are_sent() {
    let mut node = Node::new();
    node.write("web/0", SMALL, &["a\n"]);
    assert_eq!(node.rest(), "a ");
    node.write("web/0", SMALL, &["bbbbbbbbbbbbbbb\n", "ccccccccccccccc\n"]);
    let mut ended = ArchivedLogs::open(&node.dirs(), LogRetention::default());
    let replica = node.dirs().replica(&id("web/0"));
    ended.archive(&id("web/0"), &replica, (unix_time(), Duration::ZERO));
    fs::remove_dir_all(replica.root()).unwrap();
    node.write("web/0", SMALL, &["anew\n"]);
    assert_eq!(node.rest(), "bbbbbbbbbbbbbbb ccccccccccccccc anew ");
}

#[test]
fn a_partial_line_is_sent_after_a_timeout() {
    let mut node = Node::new();
    node.write("web/0", SMALL, &["whole\nha"]);
    assert_eq!(node.rest(), "whole ");
    node.write("web/0", SMALL, &["lf\nprompt> "]);
    assert_eq!(node.rest(), "half ");
    let file = OpenOptions::new().append(true).open(node.log("web/0")).unwrap();
    file.set_modified(SystemTime::now() - Reader::PARTIAL_LINE_TIMEOUT).unwrap();
    assert_eq!(node.rest(), "prompt>  ");
}

#[test]
fn long_lines_are_split_at_character_boundaries() {
    let line = "ä".repeat(150);
    let divided: Vec<&[u8]> = parts(line.as_bytes(), 101);
    assert_eq!(divided.iter().map(|part| part.len()).collect::<Vec<_>>(), [100, 100, 100]);
    assert_eq!(parts(&[0x80; 250], 100).concat(), [0x80; 250]);
}

#[test]
fn a_replica_that_writes_a_lot_does_not_keep_others_waiting() {
    let mut node = Node::new();
    let much = format!("{}\n", "x".repeat(99)).repeat(50_000);
    node.write("web/0", LogLimits::default(), &[&much]);
    node.write("web/1", LogLimits::default(), &["little\n"]);
    let batch = node.next();
    assert!(batch.lines.iter().any(|line| line.text == "little") && batch.is_partial);
    node.reader.accept(batch);
    assert_eq!(node.rest().split_whitespace().count(), 50_000 - Reader::CHUNK_SIZE / 100);
}

#[derive(Debug, Clone)]
enum TestStep {
    Write(String),
    Send,
    /// The sink does not accept what was read.
    Fail,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<TestStep>> {
    let step = prop_oneof![
        4 => "[a-c]{0,8}\n".prop_map(TestStep::Write),
        2 => Just(TestStep::Send),
        1 => Just(TestStep::Fail),
        1 => Just(TestStep::Restart),
    ];
    proptest::collection::vec(step, 0..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Checks that every line arrives exactly once, whatever fails, as long as no file is deleted.
    #[test]
    fn nothing_is_lost_or_doubled(steps in steps()) {
        let mut node = Node::new();
        let mut written = String::new();
        let mut sent = String::new();
        for step in steps {
            match step {
                TestStep::Write(text) => {
                    written.extend(text.lines().map(|line| format!("{line} ")));
                    node.write("web/0", LogLimits { file_bytes: 12, files: 100 }, &[&text]);
                }
                TestStep::Send => sent += &node.rest(),
                TestStep::Fail => {
                    node.next();
                }
                TestStep::Restart => node.restart(),
            }
        }
        sent += &node.rest();
        prop_assert_eq!(sent, written);
    }
}
