//! Repositories of which the servers have lost a part. The acceptance suite covers a whole restore.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use super::declaring;
use crate::common::TestEnvironment;
use crate::common::git::Pusher;

#[test]
fn a_lost_pack_hides_only_the_branches_that_need_it() {
    let environment = TestEnvironment::new();
    let data = environment.path("data");
    let options = ["--servers", "1", "--data", data.to_str().unwrap()];
    let cached_packs = || -> BTreeSet<String> {
        let entries = fs::read_dir(data.join("git/caches/packs.shop")).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &options);
    let [first, second, third] = ["1", "2", "3"].map(|version| anna.commit(&[("icefield.star", &declaring(version))]));
    anna.push("shop", &format!("{first}:refs/heads/intact"));
    let before = cached_packs();
    anna.push("shop", &format!("{second}:refs/heads/main"));
    let second_pack = cached_packs().difference(&before).next().unwrap().clone();
    anna.push("shop", &format!("{third}:refs/heads/main"));
    cluster.stop();

    // The server's copy and the endpoint's are both named by this hash.
    let (hash, _) = second_pack.split_once('-').unwrap();
    let mut delete = Command::new("find");
    delete.arg(&data).args(["-path", &format!("*/{hash}*"), "-delete"]);
    assert!(delete.status().unwrap().success());
    let cluster = anna.start_dev(&environment, &options);
    assert_eq!(anna.branch("shop", "main"), None, "its commit exists, but not its parent");

    let rollback = anna.ssh(&[], "rollback shop");
    assert_eq!(rollback.code, Some(0), "{rollback:#?}");
    anna.refused("shop", &format!("{first}:refs/heads/main"), &format!("the running commit {}", &second[..8]));

    anna.ok(&["checkout", "-q", "--orphan", "rewritten"]);
    let rewritten = anna.commit(&[("icefield.star", &declaring("4"))]);
    anna.push("shop", "-o confirm rewritten:main");
    assert_eq!(anna.branch("shop", "main"), Some(rewritten));
    assert_eq!(anna.branch("shop", "intact"), Some(first));
    cluster.stop();
}
