use super::{assert_has, declaring};
use crate::common::TestEnvironment;
use crate::common::git::Pusher;

#[test]
fn branches_are_environments_and_a_failed_one_does_not_move() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let log = |service: &str| anna.ssh(&[], &format!("logs {service} -n 1")).stdout;

    let greeting = "\" + var(\"environment\") + var(\"mark\", default = \"\") + \"";
    let first = anna.commit(&[(
        "icefield.star",
        &format!("node(\"laptop\", cpu = 1, memory = \"1GiB\")\nnode(\"spare\")\n{}", declaring(greeting)),
    )]);
    assert_has(&anna.push("shop", "-o dry-run main"), &["+ service shop/web", "nothing was changed"]);
    assert_eq!(
        (anna.branch("shop", "main"), cluster.status()["services"].as_array().unwrap().len()),
        (None, 1),
        "only the gateway runs"
    );
    let said = anna.push("shop", "main");
    assert_has(
        &said,
        &["found icefield.star", "ignored because", "place on node-", "✓ shop/web/0 is healthy", "✓ shop is deployed"],
    );
    anna.push("shop", "-o set=mark=-one main:feature/X");
    assert_eq!([log("shop/web"), log("shop-feature-x/web")], ["production\n", "feature-x-one\n"]);
    anna.refused("shop", "main:feature-x", "too similar");

    // One push with three verdicts. The variable is still set for the branch that has it.
    let good = anna.commit(&[("icefield.star", &declaring(&format!("{greeting}-2")))]);
    let mistaken = anna.commit(&[("icefield.star", "service(\"web\", run = exec([\"x\"]), replicas = \"two\")")]);
    let crash = "service(\"web\", run = exec([\"sh\", \"-c\", \"echo no database; exit 1\"]), update = rolling(deadline = \"3s\"))";
    let crashing = anna.commit(&[("icefield.star", crash)]);
    let said = anna.refused(
        "shop",
        &format!("{crashing}:main {good}:feature/X {mistaken}:refs/heads/typo"),
        "the rollout failed",
    );
    assert_has(
        &said,
        &["icefield.star:1", "typo (cannot evaluate the config)", "shop/web/1> no database", "rolling back to"],
    );
    let branches = ["main", "feature/X", "typo"].map(|branch| anna.branch("shop", branch));
    assert_eq!(branches, [Some(first.clone()), Some(good.clone()), None]);
    assert_eq!([log("shop/web"), log("shop-feature-x/web")], ["production\n", "feature-x-one-2\n"]);
    anna.commit(&[("icefield.star", &declaring("x").replace("16MiB", "64GiB"))]);
    anna.refused("shop", "main", "64GiB");

    assert_has(&anna.push("shop", &format!("-o no-wait {good}:main")), &["continues in the background"]);
    assert_has(
        &anna.ssh(&[], "status").stdout,
        &[&format!("shop · commit {}", &good[..8]), "mark=-one", "shop-feature-x/web/0"],
    );
    cluster.until("it is rolled out", |status| status["services"][2]["rollout"]["state"] == "done");
    assert_has(&anna.ssh(&[], "rollback shop").stdout, &["✓ shop is rolled back"]);
    assert_eq!((anna.branch("shop", "main"), log("shop/web")), (Some(first), "production\n".into()));
    assert_has(&anna.ssh(&[], "rollback shop").stderr, &["no earlier release"]);
    assert_has(&anna.ssh(&[], "rollback shop-feature-x").stderr, &["no stack shop-feature-x", "REPOSITORY@BRANCH"]);
    assert_has(&anna.ssh(&[], "rollback shop@feature/X").stdout, &["✓ shop@feature-x is rolled back"]);

    anna.commit(&[("icefield.star", "node('dev')\nservice('web', run = exec(['true']), restart = 'never')")]);
    let said = anna.push("shop", "-o dry-run main");
    assert_has(&said, &["web will stay down after a crash"]);
    assert!(!said.contains("ignored because"), "{said}");

    anna.refused("shop", "-o force :main", "unknown push option");
    anna.refused("shop", ":main :feature/X", "-o confirm");
    assert_eq!(cluster.status()["services"].as_array().unwrap().len(), 2, "only the environment is gone");
    anna.push("shop", "-o confirm :main");
    assert_has(&environment.ok(["git", "list"]), &["no repository"]);
    cluster.stop();
}

#[test]
fn a_pushed_canary_continues_after_manual_promotion() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let canary = |version| {
        declaring(version).replace("update = rolling(", "replicas = 2, update = canary(manual_promotion = True, ")
    };
    for (version, options, expected) in
        [("a", "", "is deployed"), ("b", "-o confirm", "promoted the canary"), ("c", "", "rollout promote")]
    {
        let commit = anna.commit(&[("icefield.star", &canary(version))]);
        assert_has(&anna.push("shop", &format!("{options} main")), &[expected]);
        assert_eq!(anna.branch("shop", "main"), Some(commit));
    }
    cluster.stop();
}

#[test]
fn repeated_and_shallow_pushes_leave_the_repository_intact() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let mut commit = String::new();
    for round in 0..34 {
        commit = anna.commit(&[("icefield.star", ""), ("round", &round.to_string())]);
        anna.push("shop", "main");
    }
    assert_eq!(
        environment.json(["git", "list", "--json"])["repositories"]["shop"]["packs"].as_array().unwrap().len(),
        2
    );
    anna.ok(&["clone", "-q", &anna.url("shop"), "../copy"]);
    anna.ok(&["-C", "../copy", "fsck", "--strict"]);
    assert_eq!(anna.ok(&["-C", "../copy", "rev-list", "--count", &commit]), "34");

    anna.ok(&["clone", "-q", "--depth=1", &format!("file://{}", anna.directory.display()), "../shallow"]);
    anna.ok(&["-C", "../shallow", "push", "-q", &anna.url("built"), "main"]);
    anna.ok(&["clone", "-q", &anna.url("built"), "../again"]);
    assert_eq!(anna.ok(&["-C", "../again", "rev-list", "main"]), commit);
    cluster.stop();
}
