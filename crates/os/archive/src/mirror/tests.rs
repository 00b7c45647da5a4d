use std::fs::{self, File, OpenOptions, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use icefield_fs::untrusted::remove_tree;
use proptest::collection::vec;
use proptest::prelude::*;
use rustix::fs::{FallocateFlags, fallocate, lgetxattr};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use tempfile::TempDir;

use super::*;
use crate::exact::tests::{assert_equal, fill};

/// More than a tick of the kernel's coarse clock.
const SETTLE_TIME: Duration = Duration::from_millis(25);

struct Fixture {
    directory: TempDir,
    source: PathBuf,
    mirror: Mirror,
}

impl Fixture {
    fn new() -> Self {
        Self::within(&std::env::temp_dir())
    }

    fn within(parent: &Path) -> Self {
        let directory = TempDir::new_in(parent).unwrap();
        let [source, staging] = ["source", "staging"].map(|name| directory.path().join(name));
        fs::create_dir(&source).unwrap();
        fs::create_dir(&staging).unwrap();
        let mut mirror = Mirror::new(&source, &staging).unwrap();
        mirror.sender.settle_time = SETTLE_TIME;
        Self { directory, source, mirror }
    }

    fn settle_and_precopy(&mut self) {
        sleep(SETTLE_TIME);
        self.mirror.precopy(&mut |_| Ok(())).unwrap();
    }

    /// Completes the copy and compares it. Returns the bytes of content that the final pass has read, and those that it has sent.
    fn complete(self) -> (u64, u64) {
        let Mirror { mut sender, mut receiver } = self.mirror;
        let mut cost = (0, 0);
        let passed = sender.final_pass(&mut |record| {
            match record {
                MirrorRecord::Progress { read } => cost.0 = read,
                MirrorRecord::Write { file, data, .. } if file != LISTING => cost.1 += data.len() as u64,
                _ => {}
            }
            receiver.apply(record)
        });
        passed.and_then(|()| receiver.finish()).unwrap();
        assert_equal(&self.source, &self.directory.path().join("staging/data"));
        cost
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)
}

fn encode(source: &Path) -> Vec<u8> {
    let mut stream = Vec::new();
    let mut writer = RecordWriter::new(&mut stream);
    MirrorSender::new(source).final_pass(&mut |record| writer.write(record)).unwrap();
    writer.finish().unwrap();
    stream
}

fn receive(stream: &[u8]) -> io::Result<TempDir> {
    let staging = TempDir::new()?;
    let mut receiver = MirrorReceiver::new(staging.path())?;
    let mut reader = RecordReader::new(stream);
    while let Some(record) = reader.read()? {
        receiver.apply(record)?;
    }
    receiver.finish().map(|()| staging)
}

#[test]
fn a_stream_preserves_metadata_links_and_holes() {
    let source = TempDir::new().unwrap();
    fill(source.path());
    let staging = receive(&encode(source.path())).unwrap();
    let copy = staging.path().join("data");
    assert_equal(source.path(), &copy);
    assert_eq!(fs::read_dir(staging.path()).unwrap().count(), 1);
    assert!(fs::metadata(copy.join("sparse")).unwrap().blocks() * 512 < BLOCK_BYTES);
    let note = |root: &Path| {
        let mut value = [0_u8; 16];
        lgetxattr(root.join("sparse"), "user.note", &mut value[..]).map(|length| value[..length].to_vec())
    };
    assert_eq!(note(&copy), note(source.path()));
}

#[test]
fn a_truncated_or_corrupt_stream_is_rejected_and_setuid_is_dropped() {
    let source = TempDir::new().unwrap();
    fs::write(source.path().join("file"), [7; 500]).unwrap();
    fs::set_permissions(source.path().join("file"), Permissions::from_mode(0o6755)).unwrap();
    let stream = encode(source.path());
    assert_eq!(fs::metadata(receive(&stream).unwrap().path().join("data/file")).unwrap().mode() & 0o7777, 0o755);
    for at in (0..stream.len()).rev().step_by(37) {
        let mut corrupt = stream.clone();
        corrupt[at] ^= 1;
        assert!(receive(&stream[..at]).is_err() && receive(&corrupt).is_err(), "at byte {at}");
    }
}

#[test]
fn a_copy_needs_a_final_pass_without_writers() {
    let mut fixture = Fixture::new();
    let log = open(&fixture.source.join("log")).unwrap();
    fixture.mirror.final_pass(&mut |_| Ok(())).unwrap();
    let error = fixture.mirror.final_pass(&mut |_| log.set_len(log.metadata()?.len() + 1)).unwrap_err();
    assert!(error.to_string().ends_with("log: a process still writes to the file"), "{error}");
    assert_eq!(fixture.mirror.finish().unwrap_err().kind(), io::ErrorKind::InvalidData);
}

#[test]
fn only_the_changed_block_of_a_renamed_file_is_sent() {
    let mut fixture = Fixture::new();
    fs::write(fixture.source.join("disk"), vec![1; 4 << 20]).unwrap();
    fixture.settle_and_precopy();
    open(&fixture.source.join("disk")).unwrap().write_all_at(b"new", 3 << 20).unwrap();
    fs::rename(fixture.source.join("disk"), fixture.source.join("renamed")).unwrap();
    assert_eq!(fixture.complete(), (4 << 20, BLOCK_BYTES));
}

#[test]
fn a_new_sender_sends_only_what_the_receiver_lacks() {
    let mut fixture = Fixture::new();
    for name in ["disk", "deleted"] {
        fs::write(fixture.source.join(name), vec![1; 4 << 20]).unwrap();
    }
    fixture.mirror.final_pass(&mut |_| Ok(())).unwrap();
    open(&fixture.source.join("disk")).unwrap().write_all_at(b"new", 3 << 20).unwrap();
    fs::remove_file(fixture.source.join("deleted")).unwrap();
    replace_sender(&mut fixture.mirror, &fixture.source);
    fixture.mirror.final_pass(&mut |_| Ok(())).unwrap();
    assert_eq!(fs::read_dir(fixture.directory.path().join("staging/contents")).unwrap().count(), 2, "with the listing");
    open(&fixture.source.join("disk")).unwrap().write_all_at(b"newer", 1 << 20).unwrap();
    replace_sender(&mut fixture.mirror, &fixture.source);
    assert_eq!(fixture.complete(), (4 << 20, BLOCK_BYTES));
}

fn replace_sender(Mirror { sender, receiver }: &mut Mirror, source: &Path) {
    *sender = MirrorSender::new(source);
    sender.settle_time = SETTLE_TIME;
    receiver.inventory(&mut |record| sender.inherit(record)).unwrap();
}

#[test]
fn a_recently_written_file_is_read_again() {
    let mut fixture = Fixture::new();
    fixture.mirror.sender.settle_time = Duration::from_secs(3600);
    fs::write(fixture.source.join("file"), "text").unwrap();
    fixture.mirror.precopy(&mut |_| Ok(())).unwrap();
    assert_eq!(fixture.complete(), (4, 0));
}

#[test]
#[expect(unsafe_code, reason = "there is no safe way to write to a mapping")]
fn a_write_to_a_dirty_mapped_page_is_not_missed() {
    for mut fixture in [Fixture::new(), Fixture::within(Path::new("/dev/shm"))] {
        let file = open(&fixture.source.join("mapped")).unwrap();
        file.set_len(1).unwrap();
        // SAFETY: The mapping is new, is backed by a file that nobody truncates, and is not used after it is unmapped.
        unsafe {
            let page = mmap(std::ptr::null_mut(), 1, ProtFlags::WRITE, MapFlags::SHARED, &file, 0).unwrap();
            page.cast::<u8>().write_volatile(1);
            fixture.settle_and_precopy();
            page.cast::<u8>().write_volatile(2);
            munmap(page, 1).unwrap();
        }
        fixture.complete();
    }
}

#[derive(Debug, Clone)]
enum Change {
    /// Writes `length` equal bytes, and sets the modification time back.
    Write {
        offset: u64,
        length: u64,
        byte: u8,
    },
    PunchHole {
        offset: u64,
        length: u64,
    },
    Resize(u64),
    Rename(&'static str),
    Link(&'static str),
    Chmod(u32),
    Remove,
    ReplaceByDirectory,
    ReplaceBySymlink,
}

impl Change {
    fn apply(&self, root: &Path, name: &str) -> io::Result<()> {
        let path = root.join(name);
        match *self {
            Self::Write { offset, length, byte } => {
                let file = open(&path)?;
                file.write_all_at(&vec![byte; length as usize], offset)?;
                file.set_modified(std::time::UNIX_EPOCH)
            }
            Self::PunchHole { offset, length } => {
                Ok(fallocate(open(&path)?, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)?)
            }
            Self::Resize(size) => open(&path)?.set_len(size),
            Self::Rename(to) => fs::rename(path, root.join(to)),
            Self::Link(to) => fs::hard_link(path, root.join(to)),
            Self::Chmod(mode) => fs::set_permissions(path, Permissions::from_mode(mode)),
            Self::Remove => remove_tree(&path),
            Self::ReplaceByDirectory => remove_tree(&path).and_then(|()| fs::create_dir(&path)),
            Self::ReplaceBySymlink => remove_tree(&path).and_then(|()| symlink("a", &path)),
        }
    }
}

/// Generates changes from few names, sizes and bytes, so that files often return to an earlier content.
fn changes() -> impl Strategy<Value = Vec<(&'static str, Change)>> {
    let name = || prop::sample::select(vec!["a", "a", "b", "d", "d/a", "a/b"]);
    let size = || prop::sample::select(vec![0, 1, 5_000, BLOCK_BYTES, BLOCK_BYTES + 5_000, 2 * BLOCK_BYTES]);
    let change = prop_oneof![
        6 => (size(), size(), 0..3_u8).prop_map(|(offset, length, byte)| Change::Write { offset, length, byte }),
        2 => (size(), size()).prop_map(|(offset, length)| Change::PunchHole { offset, length }),
        3 => size().prop_map(Change::Resize),
        2 => name().prop_map(Change::Rename),
        2 => name().prop_map(Change::Link),
        1 => (0o700..=0o777_u32).prop_map(Change::Chmod),
        1 => Just(Change::Remove),
        1 => Just(Change::ReplaceByDirectory),
        1 => Just(Change::ReplaceBySymlink),
    ];
    vec((name(), change), 0..8)
}

/// A pass, with changes before it and between its records.
#[derive(Debug, Clone)]
struct Round {
    before: Vec<(&'static str, Change)>,
    during: Vec<(&'static str, Change)>,
    is_final: bool,
    has_new_sender: bool,
    /// The number of the record that fails, if the pass has so many.
    fails_at: usize,
}

fn rounds() -> impl Strategy<Value = Vec<Round>> {
    let round = (changes(), changes(), prop::bool::weighted(0.2), prop::bool::weighted(0.2), 1..40_usize);
    let round = round.prop_map(|(before, during, is_final, has_new_sender, fails_at)| Round {
        before,
        during,
        is_final,
        has_new_sender,
        fails_at,
    });
    vec(round, 1..5)
}

/// Plays the rounds with a `pause` before each pass, and checks the copy.
fn play(mut fixture: Fixture, rounds: Vec<Round>, pause: Duration) {
    fs::create_dir(fixture.source.join("d")).unwrap();
    // Many generated changes are impossible, such as a write to a directory.
    let change = |(name, change): &(&str, Change)| drop(change.apply(&fixture.source, name));
    for Round { before, during, is_final, has_new_sender, fails_at } in rounds {
        if has_new_sender {
            replace_sender(&mut fixture.mirror, &fixture.source);
        }
        let Mirror { sender, receiver } = &mut fixture.mirror;
        before.iter().for_each(change);
        sleep(pause);
        let mut during = during.iter();
        let mut count = 0;
        let mut sink = |record: MirrorRecord<'_>| {
            count += 1;
            if count == fails_at {
                return Err(io::Error::other("injected"));
            }
            during.by_ref().take(usize::from(count % 3 == 0)).for_each(change);
            receiver.apply(record)
        };
        let passed = if is_final { sender.final_pass(&mut sink) } else { sender.precopy(&mut sink) };
        assert!(passed.is_ok() || is_final || count == fails_at, "{passed:?}");
        during.for_each(change);
    }
    fixture.complete();
}

proptest! {
    #[test]
    fn the_copy_is_exact_after_any_changes_and_failed_passes(rounds in rounds()) {
        play(Fixture::within(Path::new("/dev/shm")), rounds, Duration::ZERO);
    }
}

/// These need a temporary directory on a file system whose change times are trusted.
mod system {
    use super::*;

    #[test]
    fn an_idle_file_is_not_read_again() {
        let mut fixture = Fixture::new();
        fs::create_dir(fixture.source.join("before")).unwrap();
        fs::write(fixture.source.join("before/file"), "text").unwrap();
        fixture.settle_and_precopy();
        fs::rename(fixture.source.join("before"), fixture.source.join("after")).unwrap();
        assert_eq!(fixture.complete(), (0, 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn the_copy_is_exact_when_idle_files_are_skipped(rounds in rounds()) {
            play(Fixture::new(), rounds, SETTLE_TIME);
        }
    }
}
