//! Truncated or changed files: a server still has everything that it acknowledged, or it refuses to start.

#![allow(clippy::print_stdout, reason = "how much was repaired is worth knowing")]

use std::fs;
use std::path::{Path, PathBuf};

use icefield_api::History;
use icefield_server::{Server, ServerConfig, ServerError};

use crate::harness::{Group, request, token};

/// The outcome of starting a server with a corrupt file.
enum Outcome {
    /// It refuses, because the file is corrupt.
    Refused,
    /// It starts, with this history.
    Started(History),
}

fn try_start(group: &Group, config: &ServerConfig) -> Outcome {
    let listen = "127.0.0.1:0".parse().unwrap();
    let config = ServerConfig { listen, start_mode: icefield_server::StartMode::Resume, ..config.clone() };
    group.block_on(async {
        let server = loop {
            match Server::start(config.clone()).await {
                Ok(server) => break server,
                // The server before has not quite ended.
                Err(error) if error.to_string().contains("in use") => {}
                Err(error) => {
                    let words = ["is damaged", "cannot resume the Raft log"];
                    assert!(words.iter().any(|words| error.to_string().contains(words)), "{error}");
                    return Outcome::Refused;
                }
            }
        };
        let client = icefield_client::Client::local(&token(), [format!("http://{}", server.address())]);
        let (reported, ends) = tokio::sync::oneshot::channel::<()>();
        let running = tokio::spawn(server.run_until(async {
            let _ = ends.await;
        }));
        let history = loop {
            match client.history().await {
                Ok(history) => break Some(history),
                Err(_) if running.is_finished() => break None,
                Err(_) => {}
            }
        };
        let _ = reported.send(());
        match (history, running.await.unwrap()) {
            (Some(history), _) => Outcome::Started(history),
            (None, Err(ServerError::Failed { .. })) => Outcome::Refused,
            (None, other) => panic!("it ended by itself: {other:?}"),
        }
    })
}

/// Returns the configuration of an ended server that has acknowledged some applies, and its history.
fn directory() -> (Group, ServerConfig, History) {
    let mut group = Group::start(1);
    for replicas in 0..12 {
        group.block_on(group.client().apply(&request(replicas))).unwrap();
    }
    let history = group.block_on(group.client().history()).unwrap();
    group.kill(0);
    let config = group.configs[0].clone();
    (group, config, history)
}

/// The content of a directory's files, to restore them.
struct Files(Vec<(PathBuf, Vec<u8>)>);

impl Files {
    fn read(directory: &Path) -> Self {
        let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
        Self(files.filter(|path| path.is_file()).map(|path| (path.clone(), fs::read(path).unwrap())).collect())
    }

    /// Restores all files, but writes `content` to `log`.
    fn restore_but(&self, log: &Path, content: &[u8]) {
        for (path, whole) in &self.0 {
            fs::write(path, if path == log { content } else { whole }).unwrap();
        }
    }
}

/// Returns the number of bytes up to the last one that is not zero. The rest of the log's file is unused.
fn used(file: &[u8]) -> usize {
    file.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

/// Returns the place of the entry with the newest spec in the log's file.
fn last_record(file: &[u8]) -> std::ops::RangeInclusive<usize> {
    let newest = b"\"replicas\":11";
    let find = |text: &[u8], part: &[u8]| text.windows(part.len()).rposition(|window| window == part);
    let within = find(file, newest).expect("the newest spec is in the log");
    let start = find(&file[..within], b"{\"log_id\"").expect("an entry begins with its id");
    let mut entry = serde_json::Deserializer::from_slice(&file[start..]).into_iter::<serde_json::Value>();
    entry.next().unwrap().expect("an entry is JSON");
    start..=start + entry.byte_offset()
}

#[test]
fn a_log_that_was_cut_short_is_repaired_or_refused() {
    let (group, config, history) = directory();
    let log = config.data.join("log-00000001");
    let whole = fs::read(&log).unwrap();
    let files = Files::read(&config.data);
    let mut rejected = 0;
    let mut served = 0;
    // It is cut at every byte of the last record, at some places after it, and at places throughout the written part.
    let record = last_record(&whole);
    let used = used(&whole);
    let behind = [used, used + 1, used + 4096, whole.len() - 1];
    for length in record.chain(behind).chain((1..used).step_by(used / 40)) {
        files.restore_but(&log, &whole[..length]);
        match try_start(&group, &config) {
            Outcome::Refused => rejected += 1,
            Outcome::Started(found) => {
                served += 1;
                assert_eq!(found, history, "cut to {length} of {} bytes, and served so", whole.len());
            }
        }
    }
    println!("{rejected} refused, {served} repaired");
    assert!(rejected > 0 && served > 0);
}

#[test]
fn a_log_with_flipped_bits_is_repaired_or_refused() {
    let (group, config, history) = directory();
    let log = config.data.join("log-00000001");
    let whole = fs::read(&log).unwrap();
    let files = Files::read(&config.data);
    let mut rejected = 0;
    let mut served = 0;
    let used = used(&whole);
    for at in (0..used).step_by(used / 150).chain([used + 9, used + 4096, whole.len() - 1]) {
        let mut flipped = whole.clone();
        flipped[at] ^= 1 << (at % 8);
        files.restore_but(&log, &flipped);
        match try_start(&group, &config) {
            Outcome::Refused => rejected += 1,
            Outcome::Started(found) => {
                served += 1;
                assert_eq!(found, history, "byte {at} was changed, and the rest served");
            }
        }
    }
    println!("{rejected} refused, {served} not concerned or repaired");
    assert!(rejected > 0 && served > 0);
}
