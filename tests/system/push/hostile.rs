use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use super::{assert_has, declaring};
use crate::common::TestEnvironment;
use crate::common::connections::{connect_from, is_closed};
use crate::common::git::Pusher;
use crate::common::secure::wait_for;

/// Stores a tree of these modes, names and objects without git's checks, and returns it.
fn tree(pusher: &Pusher, entries: &[(&str, &str, &str)]) -> String {
    let hash =
        |id: &str| (0..40).step_by(2).map(|at| u8::from_str_radix(&id[at..at + 2], 16).unwrap()).collect::<Vec<_>>();
    let bytes: Vec<u8> = entries
        .iter()
        .flat_map(|(mode, name, id)| [format!("{mode} {name}\0").into_bytes(), hash(id)].concat())
        .collect();
    pusher.feed(&["hash-object", "-w", "-t", "tree", "--literally", "--stdin"], &bytes)
}

/// Sends a push of `reference` with these bytes as its pack, and returns the response.
fn raw_push(pusher: &Pusher, reference: &str, commit: &str, pack: &[u8]) -> String {
    let line = format!("{} {commit} {reference}\0report-status side-band-64k", "0".repeat(40));
    let mut ssh = pusher.command(&[
        "-c",
        &format!("alias.raw=!$GIT_SSH_COMMAND -p {} git@127.0.0.1 git-receive-pack shop", pusher.port),
        "raw",
    ]);
    let mut ssh = ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    ssh.stdin
        .take()
        .unwrap()
        .write_all(&[format!("{:04x}{line}0000", line.len() + 4).as_bytes(), pack].concat())
        .unwrap();
    String::from_utf8_lossy(&ssh.wait_with_output().unwrap().stdout).into_owned()
}

#[test]
fn hostile_repositories_are_refused() {
    let environment = TestEnvironment::new();
    let mut eve = Pusher::new(&environment, "eve");
    let cluster = eve.start_dev(&environment, &["--servers", "1"]);
    let blob = |text: &str| eve.feed(&["hash-object", "-w", "--stdin"], text.as_bytes());
    let commit = |tree: &str| eve.ok(&["commit-tree", "-m", "x", tree]);
    let refused = |tree: &str, reason| drop(eve.refused("shop", &format!("{}:refs/heads/main", commit(tree)), reason));
    let file = blob("x");
    let digits = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
    let inner = tree(&eve, &[("100644", "config", &file)]);

    let bomb = (1..10).fold(tree(&eve, &digits.map(|name| ("100644", name, &*file))), |below, _| {
        tree(&eve, &digits.map(|name| ("40000", name, &*below)))
    });
    refused(&bomb, "the tree is too large");
    refused(
        &(0..70).fold(inner.clone(), |below, _| tree(&eve, &[("40000", "a", &below)])),
        "directories are nested more than",
    );
    let large = tree(&eve, &[("100644", "f", &blob(&"x".repeat(2 << 20)))]);
    refused(
        &(0..3).fold(large, |below, _| tree(&eve, &digits.map(|name| ("40000", name, &*below)))),
        "exceed 1024 MiB",
    );
    for (name, reason) in [("..", "hasDotdot"), (".git", "hasDotgit"), (".GIT", "hasDotgit"), ("a/b", "fullPathname")] {
        refused(&tree(&eve, &[("40000", name, &inner)]), reason);
    }
    refused(&tree(&eve, &[("120000", "a", &blob("/etc")), ("40000", "a", &inner)]), "duplicateEntries");
    refused(&tree(&eve, &[("120000", "icefield.star", &blob("/etc/passwd"))]), "points outside the repository");
    refused(&tree(&eve, &[("120000", "a", &blob(".")), ("120000", "b", &blob("a/.."))]), "b → a/.. points outside");
    refused(&tree(&eve, &[("160000", "vendor", &commit(&inner))]), "vendor is a submodule");

    let good = commit(&tree(&eve, &[("100644", "icefield.star", &blob(""))]));
    eve.refused("shop", &format!("{good}:refs/heads/--upload-pack=x"), "a branch name must");
    eve.refused("shop", &format!("{good}:refs/notes/x {good}:refs/replace/{good}"), "only branches");
    eve.refused("../../etc", &format!("{good}:refs/heads/main"), "invalid repository name");
    let pack = eve
        .command(&["-c", &format!("alias.pack=!echo {good} | git pack-objects -q --revs --stdout"), "pack"])
        .output()
        .unwrap()
        .stdout;
    assert_has(&raw_push(&eve, "refs/heads/../../config", &good, &pack), &["ng refs/heads/../../config"]);
    assert_has(&raw_push(&eve, "refs/heads/main", &file, &pack), &["a branch must point to a commit"]);
    let alone = eve
        .command(&["-c", &format!("alias.pack=!echo {good} | git pack-objects -q --stdout"), "pack"])
        .output()
        .unwrap()
        .stdout;
    assert_has(&raw_push(&eve, "refs/heads/main", &good, &alone), &["ng refs/heads/main git cannot accept"]);
    // A delta of one byte that claims to become a terabyte, in an uncompressed block of zlib with its checksum.
    let delta = [
        &b"PACK\0\0\0\x02\0\0\0\x01\x77"[..],
        &[0; 20],
        b"\x78\x01\x01\x07\0\xf8\xff\x01\x80\x80\x80\x80\x80\x20\x0a\x2e\x02\xa2",
    ];
    assert_has(&raw_push(&eve, "refs/heads/main", &good, &delta.concat()), &["sent as a delta is 1048576 MiB"]);
    let zeros =
        eve.feed(&["-c", "alias.zeros=!head -c 300000000 /dev/zero | git hash-object -w --stdin", "zeros"], &[]);
    refused(&tree(&eve, &[("100644", "zeros", &zeros)]), "its files expand");

    // A spec as JSON could name the files of others.
    let stored = "/icefield/packages/0123456789abcdfghijklmnpqrsvwxyz-0123456789abcdfghijk";
    let unit = format!(
        r#"{{"run": {{"kind": "package", "package": {{"kind": "stored", "path": "{stored}"}}, "command": ["x"]}}, "cpu": 1, "memory": 1}}"#
    );
    eve.commit(&[(
        "icefield.star",
        &format!(
            r#"{{"schema": 1, "cluster": "dev", "services": {{"shop/web": {{"namespace": "shop", "unit": {unit}}}}}}}"#
        ),
    )]);
    eve.refused("shop", "main", "was not built from this commit");
    assert_has(&environment.ok(["git", "list"]), &["no repository"]);

    hooks_do_not_run(&environment, &eve);
    cluster.stop();
}

fn hooks_do_not_run(environment: &TestEnvironment, eve: &Pusher) {
    let proof = environment.path("hook-has-run");
    let hook = format!("#!/bin/sh\ntouch {}\n", proof.display());
    let settings = format!(
        "[core]\nhooksPath = hooks\nfsmonitor = touch {0}\n[filter \"x\"]\nsmudge = touch {0}\n",
        proof.display()
    );
    let hooks = ["hooks/post-checkout", "hooks/post-receive", "hooks/post-index-change"].map(|path| (path, &*hook));
    let files = [
        ("icefield.star", &*declaring("a")),
        ("config", &settings),
        (".gitconfig", &settings),
        (".gitattributes", "* filter=x"),
    ];
    eve.commit(&[&files[..], &hooks].concat());
    eve.ok(&[&["update-index", "--chmod=+x"], &hooks.map(|(path, _)| path)[..]].concat());
    eve.ok(&["commit", "-q", "-m", "hooks"]);
    eve.push("shop", "main");
    assert!(!fs::exists(proof).unwrap());
}

#[test]
fn silent_ssh_connections_lock_nobody_out() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let endpoint = format!("127.0.0.1:{}", anna.port);
    let silent: Vec<_> = (1..=17).flat_map(|host| [host; 64]).map(|host| connect_from(host, &endpoint)).collect();
    let status = anna.ssh(&[], "status");
    assert_eq!(status.code, Some(0), "{status:#?}");
    wait_for("the oldest connection to be closed", || is_closed(&silent[0]));
    cluster.stop();
}

#[test]
fn there_is_no_shell_and_no_forwarding() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let proof = environment.path("has-run");
    for command in [
        "",
        "sh",
        "git-upload-archive shop",
        "status; touch PROOF",
        "git-receive-pack $(touch PROOF)",
        "logs --server http://x web",
    ] {
        let outcome = anna.ssh(&["-T"], &command.replace("PROOF", &proof.display().to_string()));
        assert_eq!(outcome.code, Some(1), "{command}: {outcome:#?}");
    }
    assert!(!fs::exists(proof).unwrap());
    let api = cluster.running()["servers"][0]["api"].as_str().unwrap().replace("http://", "");
    for (options, command) in [
        (&["-W", &api][..], ""),
        (&["-o", "ExitOnForwardFailure=yes", "-R", "0:127.0.0.1:22"], "status"),
        (&["-s"], "sftp"),
        (&["-tt"], "status"),
    ] {
        assert_eq!(anna.ssh(options, command).code, Some(255), "{options:?}");
    }
    let mut stranger = Pusher::new(&environment, "stranger");
    stranger.port = anna.port;
    assert_has(&stranger.ssh(&[], "status").stderr, &["Permission denied (publickey)"]);
    assert_eq!(anna.ssh(&[], "status").code, Some(0));
    cluster.stop();
}
