//! Repositories as people have them: monorepos, submodules, tags, odd branch names, shallow clones and Git LFS.

use std::fs;
use std::os::unix::fs::symlink;

use icefield_lab::require;

use super::gitops::{Forge, GitOpsFixture};
use super::{assert_has, declaring};
use crate::common::git::Pusher;
use crate::common::secure::wait_for;
use crate::common::{TestEnvironment, service};

/// Returns a config whose service packs `directory`, and logs the content of `files` in it as one line.
fn printing(directory: &str, files: &str) -> String {
    format!(
        r#"service("web", run = exec(["sh", "-c", "cat {files}; echo; exec sleep 1000"], package = directory("{directory}")),
        cpu = "10m", memory = "16MiB", drain = "0s", update = rolling(max_unavailable = 1, healthy_for = "0s"))
"#
    )
}

fn expect_log(environment: &TestEnvironment, service: &str, line: &str) {
    wait_for(line, || environment.ok(["logs", service, "-n", "1"]).trim() == line);
}

/// Commits the working tree. Unlike [`Pusher::commit`], it keeps the other files.
fn commit_all(pusher: &Pusher) -> String {
    pusher.ok(&["add", "-A"]);
    pusher.ok(&["commit", "-q", "--allow-empty", "-m", "a change"]);
    pusher.ok(&["rev-parse", "HEAD"])
}

/// Commits a submodule without cloning it.
fn commit_submodule(pusher: &Pusher, path: &str, url: &str, commit: &str) -> String {
    fs::create_dir_all(pusher.directory.join(path)).unwrap();
    pusher.ok(&["config", "-f", ".gitmodules", &format!("submodule.{path}.path"), path]);
    pusher.ok(&["config", "-f", ".gitmodules", &format!("submodule.{path}.url"), url]);
    pusher.ok(&["update-index", "--add", "--cacheinfo", &format!("160000,{commit},{path}")]);
    commit_all(pusher)
}

/// Commits `files`, of which the pictures go into Git LFS.
fn commit_with_lfs(pusher: &Pusher, files: &[(&str, &str)]) -> String {
    require::programs(&["git-lfs"]);
    pusher.ok(&["lfs", "install", "--local"]);
    pusher.commit(&[files, &[(".gitattributes", "*.png filter=lfs -text\n")]].concat())
}

#[test]
fn only_the_used_parts_of_a_monorepo_matter() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let forge = Forge::start(&anna);
    let files = [
        ("deploy/shop/icefield.star", "load('../shared.star', 'app')\ncluster('dev')\napp()\n"),
        ("deploy/shared.star", "load('../lib/alias.star', 'web')\ndef app(): web()\n"),
        ("lib/web.star", &format!("def web():\n    {}", printing("../site", "page"))),
        ("site/page", "hello"),
        ("other/logo.png", "a picture"),
    ];
    let first = commit_with_lfs(&anna, &files);
    symlink("web.star", anna.directory.join("lib/alias.star")).unwrap();
    commit_all(&anna);
    let following = GitOpsFixture::begin(&cluster, &forge.url, &["-s", "mono", "--directory", "deploy/shop"]);
    expect_log(&environment, "mono/web", "hello");
    let revision = || service(&cluster.status(), "mono/web")["revision"].clone();
    let before = revision();

    symlink("/dev/null", anna.directory.join("other/fixture")).unwrap();
    commit_submodule(&anna, "other/theme", "/nowhere", &first);
    following.round("in-sync");
    assert_eq!(revision(), before);

    // The same file works from a working tree, and by push. A new branch inherits the directory.
    environment.ok(["apply", "--yes", "-s", "mono", "anna/deploy/shop"]);
    assert_eq!(revision(), before);
    anna.refused("shop", "--no-verify -o directory=deploy/typo main", "has no directory deploy/typo");
    anna.refused("shop", "--no-verify -o directory=../.. main", "is outside the repository");
    anna.push("shop", "--no-verify -o directory=deploy/shop main");
    anna.push("shop", "--no-verify main:staging");
    expect_log(&environment, "shop-staging/web", "hello");

    anna.ok(&["mv", "other/logo.png", "site"]);
    commit_all(&anna);
    assert_has(&following.round("failed"), &["Git LFS", "site/logo.png"]);
    anna.refused("shop", "main", "does not store Git LFS content");
    anna.refused("shop", "--no-verify main", "site/logo.png is a Git LFS pointer");
    assert_eq!(revision(), before);

    let padded = anna.ok(&["show", "HEAD:site/logo.png"]) + &" ".repeat(2_000);
    environment.write("anna/site/padded", &padded);
    anna.ok(&["config", "-f", ".lfsconfig", "lfs.fetchexclude", "*, site/logo.png,"]);
    commit_all(&anna);
    anna.refused("shop", "--no-verify main", "site/padded is a Git LFS pointer");
    anna.ok(&["config", "-f", ".lfsconfig", "lfs.fetchexclude", "/site/"]);
    commit_all(&anna);
    let pushed_revision = || service(&cluster.status(), "shop/web")["revision"].clone();
    let without_lfs_files = pushed_revision();
    assert_has(&anna.push("shop", "--no-verify main"), &["leaves out 2 Git LFS files"]);
    assert_eq!(pushed_revision(), without_lfs_files);

    symlink("../lib", anna.directory.join("site/shared")).unwrap();
    commit_all(&anna);
    anna.refused("shop", "--no-verify main", "symlink shared → ../lib points outside directory(");

    environment.write("anna/deploy/shared.star", "load('../../etc/passwd', 'app')");
    commit_all(&anna);
    anna.refused("shop", "--no-verify main", "outside the project directory");
    cluster.stop();
}

#[test]
fn tags_are_kept_released_and_followed() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let release = |tag: &str| {
        let commit = anna.commit(&[("icefield.star", ""), ("version", tag)]);
        anna.ok(&["tag", "-a", tag, "-m", tag]);
        commit
    };
    let first = release("v1.9.0");
    anna.refused("shop", "v1.9.0:main", "push to refs/heads/main");
    anna.refused("shop", "v1.9.0", "deploy a branch first");
    anna.push("shop", "--follow-tags main");
    assert_has(&anna.push("shop", "--follow-tags main"), &["Everything up-to-date"]);

    let second = release("v1.10.0");
    assert_has(&anna.push("shop", "--tags"), &["deploys nothing"]);
    assert_eq!(anna.branch("shop", "main"), Some(first));
    anna.push("shop", "v1.10.0:main :v1.9.0");
    assert_eq!(anna.branch("shop", "main").unwrap(), second);
    anna.ok(&["clone", "-q", &anna.url("shop"), "../copy"]);
    assert_eq!(anna.ok(&["-C", "../copy", "tag"]), "v1.10.0");

    release("v1.11.0-rc.1");
    let forge = Forge::start(&anna);
    let following = GitOpsFixture::begin(&cluster, &forge.url, &["-s", "tagged", "--tag", "v1.*"]);
    assert_eq!(following.report()["applied"], second);
    let third = release("v1.11.0");
    release("v2.0.0");
    following.round("in-sync");
    assert_eq!(following.report()["applied"], third);

    anna.commit(&[("icefield.star", &declaring("odd"))]);
    let long = "dependabot/npm_and_yarn/frontend/typescript-eslint/eslint-plugin-8.18.1";
    assert_has(&anna.push("shop", &format!("main:fix/#12 main:{long}")), &["shop-fix-12/web", "shop-dependabot-npm"]);
    anna.push("shop", &format!("-o no-wait :fix/#12 :{long}"));
    assert_eq!(anna.branch("shop", long), None);
    cluster.stop();
}

mod platforms {
    use std::net::TcpStream;
    use std::process::{Child, Command, Stdio};

    use super::*;
    use crate::common::output;

    /// A forge with Git LFS, and the user `anna`.
    struct Gitea {
        process: Child,
        port: u16,
    }

    impl Gitea {
        fn start(environment: &TestEnvironment) -> Self {
            let port = icefield_lab::reserve_port().unwrap().port();
            let settings = format!(
                "I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true\n[server]\nHTTP_ADDR = 127.0.0.1\nHTTP_PORT = {port}\n\
                 ROOT_URL = http://127.0.0.1:{port}/\nDISABLE_SSH = true\nLFS_START_SERVER = true\n[database]\nDB_TYPE = sqlite3\n\
                 [security]\nINSTALL_LOCK = true\n[repository]\nENABLE_PUSH_CREATE_USER = true\n"
            );
            let config = environment.write("gitea/app.ini", &settings);
            let home = environment.path("gitea");
            let gitea = |words: &str| {
                let mut command = Command::new(require::program("gitea"));
                // Gitea rewrites the global git config, wherever the environment says that it is.
                command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", &home).env("USER", "root");
                command.arg("--work-path").arg(&home).arg("--config").arg(&config).args(words.split(' '));
                command
            };
            output(&mut gitea("migrate"));
            output(&mut gitea(
                "admin user create --username anna --password password --email anna@example.org --must-change-password=false",
            ));
            let forge = Self { process: gitea("web").stdout(Stdio::null()).spawn().unwrap(), port };
            wait_for("Gitea", || TcpStream::connect(("127.0.0.1", port)).is_ok());
            forge
        }

        fn url(&self, name: &str) -> String {
            format!("http://127.0.0.1:{}/anna/{name}.git", self.port)
        }

        fn publish(&self, pusher: &Pusher, name: &str, option: &str) {
            let url = self.url(name).replace("//", "//anna:password@");
            pusher.ok(&["push", "--no-verify", "-o", option, &url, "main"]);
            pusher.ok(&["lfs", "push", "--all", &url, "main"]);
        }
    }

    impl Drop for Gitea {
        fn drop(&mut self) {
            self.process.kill().unwrap();
            self.process.wait().unwrap();
        }
    }

    #[test]
    fn submodules_are_fetched_and_checked_like_the_commit() {
        let environment = TestEnvironment::new();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        let fonts = Pusher::new(&environment, "fonts");
        let pinned = fonts.commit(&[("name", "serif")]);
        fonts.commit(&[("name", "newer")]);
        let theme = Pusher::new(&environment, "theme");
        theme.commit(&[("colour", "blue-")]);
        let nested = commit_submodule(&theme, "fonts", "../fonts", &pinned);
        let forge = Forge::start(&theme);
        anna.commit(&[("icefield.star", &printing(".", "theme/colour theme/fonts/name"))]);
        commit_submodule(&anna, "theme", &forge.url, &nested);
        anna.push("shop", "main");
        expect_log(&environment, "shop/web", "blue-serif");

        symlink("../../secret", theme.directory.join("link")).unwrap();
        let escaping = commit_all(&theme);
        for (url, commit, reason) in [
            (forge.url.as_str(), &escaping, "theme/link → ../../secret points outside"),
            (forge.url.as_str(), &pinned, "the repository has no commit"),
            (theme.directory.to_str().unwrap(), &nested, "a repository URL must"),
            ("../theme", &nested, "no base for the relative URL"),
        ] {
            commit_submodule(&anna, "theme", url, commit);
            anna.refused("shop", "main", reason);
        }
        anna.ok(&["config", "-f", ".gitmodules", "submodule.theme.update", "none"]);
        commit_all(&anna);
        anna.push("shop", "-o dry-run main");
        cluster.stop();
    }

    #[test]
    fn lfs_content_and_private_submodules_come_from_the_forge() {
        let environment = TestEnvironment::new();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        let forge = Gitea::start(&environment);
        let config = printing(".", "a.png b.png");
        commit_with_lfs(&anna, &[("icefield.star", &config), ("a.png", "one-"), ("b.png", "two")]);
        forge.publish(&anna, "public", "repo.private=false");
        let server = format!("{}/info/lfs", forge.url("public"));
        anna.ok(&["config", "-f", ".lfsconfig", "lfs.url", &server]);
        commit_all(&anna);
        anna.ok(&["config", "lfs.pushurl", &server.replace("//", "//anna:password@")]);
        anna.push("shop", "main");
        expect_log(&environment, "shop/web", "one-two");
        environment.write("anna/b.png", "never uploaded");
        commit_all(&anna);
        anna.refused("shop", "--no-verify main", "cannot fetch the Git LFS files");

        let theme = Pusher::new(&environment, "theme");
        let pinned = commit_with_lfs(&theme, &[("b.png", "inner")]);
        forge.publish(&theme, "theme", "repo.private=true");
        let site = Pusher::new(&environment, "site");
        commit_with_lfs(&site, &[("icefield.star", &printing(".", "a.png theme/b.png")), ("a.png", "outer-")]);
        commit_submodule(&site, "theme", "../theme.git", &pinned);
        forge.publish(&site, "site", "repo.private=true");
        environment.write("login", "anna:password");
        environment.ok(["secret", "set", "login", "--namespace", "shop", "--file", "login"]);
        let following = GitOpsFixture::begin(&cluster, &forge.url("site"), &["-s", "shop", "--credentials", "login"]);
        expect_log(&environment, "shop/web", "outer-inner");

        // Under another name, the forge is another server, and must not get the credentials.
        commit_submodule(&site, "theme", &forge.url("theme").replace("127.0.0.1", "localhost"), &pinned);
        forge.publish(&site, "site", "repo.private=true");
        assert_has(&following.round("failed"), &["cannot fetch submodule theme", "could not read Username"]);
        drop(forge);
        cluster.stop();
    }

    #[test]
    fn shallow_clones_from_ci_mix_with_full_ones() {
        let environment = TestEnvironment::new();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        let commit = |text: &str| anna.commit(&[("icefield.star", ""), ("text", text)]);
        let origin = format!("file://{}", anna.directory.display());
        let push_from_ci = |source: &str, branch: &str| {
            let clone = format!("../ci-{}", anna.ok(&["rev-parse", source]));
            anna.ok(&["clone", "-q", "--depth=1", "--branch", source, &origin, &clone]);
            anna.ok(&["-C", &clone, "push", "--force", &anna.url("shop"), &format!("HEAD:refs/heads/{branch}")]);
            clone
        };
        commit("old");
        anna.ok(&["branch", "old"]);
        commit("one");
        push_from_ci("main", "main");
        commit("skipped");
        let tagged = commit("two");
        anna.ok(&["tag", "-a", "v2", "-m", "v2"]);
        push_from_ci("v2", "main");
        assert_eq!(anna.branch("shop", "main"), Some(tagged));
        commit("three");
        anna.push("shop", "--follow-tags main");
        anna.refused("shop", "old", "pushed from a shallow clone");
        let clone = push_from_ci("old", "old");

        // Enough pushes for a repack, which must keep the tag and the shallow commits.
        for round in 0..32 {
            commit(&round.to_string());
            anna.push("shop", "-o no-wait main");
        }
        anna.ok(&["clone", "-q", &anna.url("shop"), "../copy"]);
        anna.ok(&["-C", "../copy", "fsck", "--strict"]);
        assert_eq!(anna.ok(&["-C", "../copy", "rev-parse", "v2"]), anna.ok(&["rev-parse", "v2"]));

        let forge = Forge::start(&anna);
        let mirror = format!("{}{}", forge.url.trim_end_matches("anna"), clone.trim_start_matches("../"));
        let following = GitOpsFixture::begin(&cluster, &mirror, &["-s", "mirror", "--branch", "old"]);
        assert_eq!(following.report()["applied"], anna.ok(&["rev-parse", "old"]));
        cluster.stop();
    }
}
