use std::process::Command;

use tempfile::TempDir;

use super::seed::{COMPLETE_COPY, PARTIAL_COPY, find_in_image, recover, seed};
use super::sync::{SyncError, sync};
use super::*;

/// A directory with an empty `volume`, which shell scripts fill and inspect.
struct Trees(TempDir);

impl Trees {
    fn new(script: &str) -> Self {
        let trees = Self(TempDir::new().unwrap());
        trees.sh(&format!("mkdir volume; {script}"));
        trees
    }

    /// Returns the words of the output.
    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).env("LC_ALL", "C").current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn open(&self, path: &str) -> Handle {
        Handle::open(&self.0.path().join(path)).unwrap()
    }

    fn sync(&self, package: &str, overwrite: bool) -> Result<(), SyncError> {
        sync(&self.0.path().join(package), &self.open("volume"), overwrite, 0)
    }

    fn files(&self) -> String {
        self.sh("cd volume/files; grep -r . | sort")
    }
}

#[test]
fn seeding_keeps_modes_and_links_but_no_setuid_or_special_files() {
    let trees = Trees::new(
        "mkdir -p image/d/e; cd image; echo x > d/e/f; chmod 4750 d/e/f; touch -d @1000 d/e/f; ln d/e/f hard; ln -s /etc soft
         mkfifo fifo; chmod 1777 .",
    );
    let copy = |reserve| seed(&trees.open("image"), &trees.open("volume"), OwnerMap::Identity, reserve);
    assert_eq!(copy(u64::MAX).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(trees.sh("ls -A volume"), "");
    copy(0).unwrap();
    assert_eq!(trees.sh("cd volume; ls -A; readlink soft; stat -c %a ."), "d hard soft /etc 1777");
    assert_eq!(trees.sh("stat -c '%a %h %Y' volume/d/e/f"), "750 2 1000");
}

#[test]
fn the_symlinks_of_an_image_stay_inside_it() {
    let trees =
        Trees::new("mkdir -p image/etc; cd image; ln -s /etc absolute; ln -s ../../../../etc up; ln -s loop loop");
    let inode =
        |path: &str| find_in_image(&trees.open("image"), path.as_ref()).map(|file| Some(file?.metadata().ino()));
    for path in ["/absolute", "/up"] {
        assert_eq!(inode(path).unwrap(), Some(trees.open("image/etc").metadata().ino()));
    }
    assert_eq!(inode("/up/passwd").unwrap(), None);
    assert!(inode("/loop").is_err());
}

#[test]
fn an_interrupted_seed_is_discarded_or_completed_without_replacing_data() {
    let trees = Trees::new(&format!(
        "cd volume; mkdir {PARTIAL_COPY} {COMPLETE_COPY}; echo image | tee {PARTIAL_COPY}/c {COMPLETE_COPY}/a {COMPLETE_COPY}/b
         echo written > b"
    ));
    recover(&trees.open("volume")).unwrap();
    assert_eq!(trees.sh("cd volume; ls -A; cat a b"), "a b image written");
}

#[test]
fn project_changes_arrive_and_container_writes_stay() {
    let trees = Trees::new(
        "mkdir -p v1/old v1/kind v2; echo 1 | tee v1/code v1/state v1/old/a v1/kind/a v2/state; echo 2 | tee v2/code v2/kind",
    );
    trees.sync("v1", false).unwrap();
    trees.sh("cd volume/files; echo own | tee state old/upload");
    trees.sync("v2", false).unwrap();
    assert_eq!(trees.files(), "code:2 kind:2 old/upload:own state:own");
    trees.sync("v1", false).unwrap();
    assert_eq!(trees.files(), "code:1 kind/a:1 old/a:1 old/upload:own state:own");
}

#[test]
fn a_conflict_changes_nothing_and_overwriting_keeps_a_copy() {
    let trees = Trees::new("mkdir v1 v2; echo 1 | tee v1/a v1/b; echo 2 | tee v2/a v2/b");
    trees.sync("v1", false).unwrap();
    trees.sh("echo own > volume/files/b");
    assert!(matches!(trees.sync("v2", false), Err(SyncError::Conflict(path)) if path == Path::new("b")));
    assert_eq!(trees.files(), "a:1 b:own");
    trees.sync("v2", true).unwrap();
    assert_eq!(trees.files(), "a:2 b:2");
    assert_eq!(trees.sh("cat volume/replaced/*/b"), "own");
}

#[test]
fn a_checkout_without_the_data_deletes_none_of_it() {
    let trees = Trees::new("mkdir v1 empty fresh; echo 1 | tee v1/table v1/log; touch fresh/.gitkeep");
    trees.sync("v1", false).unwrap();
    trees.sync("empty", false).unwrap();
    trees.sh("echo own > volume/files/log");
    trees.sync("fresh", false).unwrap();
    assert_eq!(trees.files(), "log:own table:1");
}

#[test]
fn a_rollback_repairs_an_interrupted_merge() {
    let trees = Trees::new("mkdir v1 v2; echo 1 > v1/a; echo 2 | tee v2/a v2/b");
    trees.sync("v1", false).unwrap();
    sync(&trees.0.path().join("v2"), &trees.open("volume"), false, u64::MAX).unwrap_err();
    trees.sh("cp v2/* volume/files");
    trees.sync("v1", false).unwrap();
    assert_eq!(trees.files(), "a:1");
}

#[test]
fn neither_symlinks_nor_a_forged_manifest_lead_out_of_the_volume() {
    let trees = Trees::new("mkdir -p v1/d v2/d outside/empty; echo 2 > v2/d/a");
    trees.sync("v1", false).unwrap();
    trees.sh("rmdir volume/files/d; ln -s ../../outside volume/files/d");
    assert!(ensure_directory(&trees.open("volume"), "files/d/new".as_ref()).is_err());
    trees.sync("v2", true).unwrap();
    trees.sh(r#"echo '{"files": {"../../outside/empty": ["directory"]}}' > volume/manifest.json"#);
    trees.sync("v1", true).unwrap_err();
    assert_eq!(trees.sh("ls outside"), "empty");
}
