//! Tests with the restic in `PATH`.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_lab::require;
use icefield_spec::{BackupTarget, Retention, Timestamp};
use tempfile::TempDir;

use crate::{BackupSummary, Labels, Location, Repository, ResticError, ResticErrorKind, Sandbox};

/// A repository in a directory, and a directory `data` with the file `rows`.
struct Fixture {
    root: TempDir,
    repository: Repository,
}

fn open(root: &Path, password: &str) -> Repository {
    let target = BackupTarget::Directory { path: root.to_str().unwrap().into() };
    let location = Location::of(&target, "repo", &BTreeMap::new()).unwrap();
    Repository::new(location, password.as_bytes().to_vec().into(), &root.join("scratch"))
}

fn labels(host: &str, millis: u64) -> Labels {
    Labels { host: host.into(), time: Timestamp::from_millis(1_700_000_000_000 + millis), tags: vec!["a=b".into()] }
}

impl Fixture {
    async fn new() -> Self {
        require::root();
        require::program("restic");
        let root = TempDir::new().unwrap();
        fs::create_dir(root.path().join("data")).unwrap();
        fs::write(root.path().join("data/rows"), "one").unwrap();
        let repository = open(root.path(), "right").with_sandbox(Sandbox::Preferred);
        assert_eq!(repository.snapshots().await.unwrap_err().kind, ResticErrorKind::Missing);
        repository.init().await.unwrap();
        Self { root, repository }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    async fn backup(&self, host: &str, millis: u64) -> Result<BackupSummary, ResticError> {
        self.repository.backup(self.root.path(), &["data"], &labels(host, millis)).await
    }
}

#[tokio::test]
async fn only_changed_files_are_read_and_retention_spans_all_hosts() {
    let fixture = Fixture::new().await;
    let rows = fixture.path("data/rows");
    fs::write(fixture.path("data/constant"), "x").unwrap();
    fixture.backup("lost", 0).await.unwrap();
    fixture.backup("lost", 1).await.unwrap();
    fixture.repository.init().await.unwrap();
    fixture.backup("new", 2).await.unwrap();

    let modified = fs::metadata(&rows).unwrap().modified().unwrap();
    fs::write(&rows, "two").unwrap();
    File::open(&rows).unwrap().set_modified(modified).unwrap();
    let summary = fixture.backup("new", 3).await.unwrap();
    assert_eq!((summary.files, summary.unchanged_files), (2, 1), "neither size nor mtime reveals the change");

    fixture.repository.apply_retention(&Retention { last: 2, ..Retention::NONE }).await.unwrap();
    let kept = fixture.repository.snapshots().await.unwrap().into_iter();
    let kept: Vec<_> = kept.map(|own| Labels { host: own.host, time: own.time, tags: own.tags }).collect();
    assert_eq!(kept, [labels("new", 2), labels("new", 3)]);
    fixture.repository.restore(&summary.snapshot, &fixture.path("out")).await.unwrap();
    assert_eq!(fs::read_to_string(fixture.path("out/data/rows")).unwrap(), "two");
}

#[tokio::test]
async fn an_unreadable_file_leaves_no_snapshot() {
    let fixture = Fixture::new().await;
    // Not even root can read this file from its start.
    let names = ["data", "/proc/self/mem"];
    let error =
        open(fixture.root.path(), "right").backup(fixture.root.path(), &names, &labels("a", 1)).await.unwrap_err();
    assert_eq!(error.kind, ResticErrorKind::Source, "{error}");
    assert!(error.detail.contains("/proc/self/mem"), "{error}");
    fixture.backup("a", 2).await.unwrap();
    fixture.repository.discard(&labels("a", 2)).await.unwrap();
    assert_eq!(fixture.repository.snapshots().await.unwrap(), []);
}

#[tokio::test]
async fn a_restore_cannot_follow_a_symlink_out_of_its_sandbox() {
    let fixture = Fixture::new().await;
    fs::set_permissions(fixture.path("data"), Permissions::from_mode(0o777)).unwrap();
    chown(fixture.path("data/rows"), Some(71), Some(72)).unwrap();
    let id = fixture.backup("a", 1).await.unwrap().snapshot;
    fs::create_dir(fixture.path("victim")).unwrap();
    let mode = || fs::metadata(fixture.path("victim")).unwrap().mode();
    let before = mode();
    for (name, sandbox) in [("preferred", Sandbox::Preferred), ("required", Sandbox::Required)] {
        let repository = open(fixture.root.path(), "right").with_sandbox(sandbox);
        let target = fixture.path(name);
        repository.restore(&id, &target).await.unwrap();
        let restored = fs::metadata(target.join("data/rows")).unwrap();
        assert_eq!((restored.uid(), restored.gid()), (71, 72));

        // restic 0.14 follows it, and later versions replace it.
        fs::remove_dir_all(target.join("data")).unwrap();
        symlink(fixture.path("victim"), target.join("data")).unwrap();
        let _ = repository.restore(&id, &target).await;
        assert!(!fixture.path("victim/rows").exists() && mode() == before, "{name}");
    }
}

mod platforms {
    use super::*;

    #[tokio::test]
    async fn a_cancelled_backup_leaves_no_snapshot_and_its_lock_blocks_nothing() {
        let fixture = Fixture::new().await;
        File::create(fixture.path("data/endless")).unwrap().set_len(1 << 40).unwrap();
        let locked = async {
            let is_complete = |lock: std::io::Result<fs::DirEntry>| lock.unwrap().file_name().len() == 64;
            while !fs::read_dir(fixture.path("repo/locks")).unwrap().any(is_complete) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            fixture.repository.apply_retention(&Retention { last: 1, ..Retention::NONE }).await.unwrap();
            fixture.repository.check().await.unwrap_err()
        };
        tokio::select! {
            result = fixture.backup("a", 1) => panic!("{result:?}"),
            error = locked => assert_eq!(error.kind, ResticErrorKind::Locked, "a live lock stays: {error}"),
        }
        assert_eq!(fixture.repository.snapshots().await.unwrap(), []);
        fixture.repository.check().await.unwrap();
    }

    #[tokio::test]
    async fn failures_have_their_causes() {
        let fixture = Fixture::new().await;
        let id = fixture.backup("a", 1).await.unwrap().snapshot;
        let out = fixture.path("out");
        let assert_kind = |result: Result<(), ResticError>, kind| {
            let error = result.unwrap_err();
            assert_eq!(error.kind, kind, "{error}");
        };
        let root = fixture.root.path();
        assert_kind(open(root, "wrong").check().await, ResticErrorKind::WrongKey);
        assert_kind(open(root, "right").with_search_path("/nowhere").check().await, ResticErrorKind::NotInstalled);
        assert_kind(fixture.repository.restore(&"a".repeat(64), &out).await, ResticErrorKind::NoSnapshot);

        let directories = fs::read_dir(fixture.path("repo/data")).unwrap();
        let packs = directories.flat_map(|directory| fs::read_dir(directory.unwrap().path()).unwrap());
        let packs: Vec<_> = packs.map(|pack| pack.unwrap().path()).collect();
        let damages: [fn(&PathBuf); 3] = [
            |pack| fs::write(pack, vec![1; fs::read(pack).unwrap().len()]).unwrap(),
            |pack| fs::write(pack, "short").unwrap(),
            |pack| fs::remove_file(pack).unwrap(),
        ];
        for damage in damages {
            packs.iter().for_each(damage);
            fs::remove_dir_all(fixture.path("scratch")).unwrap();
            assert_kind(fixture.repository.restore(&id, &out).await, ResticErrorKind::Damaged);
            assert_kind(fixture.repository.check().await, ResticErrorKind::Damaged);
        }
        fs::remove_file(fixture.path("repo/config")).unwrap();
        assert_kind(fixture.backup("a", 2).await.map(drop), ResticErrorKind::Missing);
    }
}
