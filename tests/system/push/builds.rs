use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use icefield_lab::{TestImage, TestRegistry, require};
use rustix::process::{Pid, Signal, kill_process_group};

use super::{address, assert_has};
use crate::common::git::{NIX_IN_SANDBOX, Pusher, example_flake, nixpkgs};
use crate::common::secure::wait_for;
use crate::common::{TestEnvironment, get};

const STARLARK: &str =
    "service(\"web\", run = nix(nix_file(\"web.nix\"), [\"web\"]), update = rolling(healthy_for = \"0s\"))";

/// Commits a service whose build runs `script` first. Its program prints its own path, and what it sees of the node.
fn commit_build(pusher: &Pusher, script: &str) {
    let package = format!(
        r#"derivation {{ name = "web"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-ec" ''
            PATH=/usr/bin:/bin
            {script}
            mkdir -p $out/bin; cp /bin/busybox $out/bin/sh
            printf '#!%s/bin/sh\necho %s/bin/w*; echo %s/../*; test -e /usr || echo alone; exec sleep 1000' $out $out $out > $out/bin/web
            chmod +x $out/bin/web
        '' ]; }}"#
    );
    pusher.commit(&[("icefield.star", STARLARK), ("web.nix", &package)]);
}

fn with_nix() -> TestEnvironment {
    let mut environment = TestEnvironment::new();
    environment.use_own_store();
    environment.set("NIX_CONFIG", NIX_IN_SANDBOX);
    environment
}

fn fleet(environment: &TestEnvironment, policy: &str) -> String {
    let text = format!("cluster(\"dev\")\nnode(\"n1\", cpu = 8, memory = \"8GiB\")\npush({policy})\n");
    environment.write("fleet/icefield.star", &text).display().to_string()
}

/// Returns true if a process has this word in its command line.
fn is_running(word: &str) -> bool {
    let command = |entry: fs::DirEntry| fs::read(entry.path().join("cmdline")).unwrap_or_default();
    fs::read_dir("/proc").unwrap().flatten().any(|entry| String::from_utf8_lossy(&command(entry)).contains(word))
}

#[test]
fn nix_builds_in_a_sandbox_within_its_limits() {
    require::programs(&["nix", "podman", "/bin/busybox"]);
    let environment = with_nix();
    let mut anna = Pusher::new(&environment, "anna");
    let limits = "build_memory = \"300MiB\", build_disk = \"100MiB\", build_processes = 150";
    let cluster = anna.start_dev(&environment, &[&fleet(&environment, limits), "--servers", "1"]);
    commit_build(&anna, "echo compiling");
    assert_has(&anna.push("shop", "main"), &["compiling", "✓ built service shop/web", "✓ shop/web/0 is healthy"]);
    let program = anna.ssh(&[], "logs shop/web").stdout;
    assert!(
        program.starts_with(&environment.path("store").display().to_string()),
        "it finds itself under its new name: {program}"
    );
    assert!(program.contains("/bin/web\n") && program.ends_with("\nalone\n"), "it runs in a container: {program}");
    assert!(!program.contains(".drv"), "it sees only its closure: {program}");
    let good = anna.branch("shop", "main");

    let token = cluster.directory().join("token");
    anna.commit(&[("icefield.star", STARLARK), ("web.nix", &format!("throw (builtins.readFile {})", token.display()))]);
    let said = anna.refused("shop", "main", "the build failed");
    assert!(!said.contains(fs::read_to_string(token).unwrap().trim()), "{said}");
    for (script, reason) in [
        ("echo main.c:3: no such type; exit 1", "main.c:3: no such type"),
        ("head -c 900000000 /dev/zero | tail -n 1 | sleep 1000", "build_memory"),
        ("head -c 150000000 /dev/zero > big; sleep 1000", "build_disk"),
        ("exec 7> big; rm big; head -c 150000000 /dev/zero >&7; sleep 1000", "build_disk"),
        ("for n in $(seq 300); do mkdir far-below-the-rest; cd -P far-below-the-rest; done; sleep 1000", "build_disk"),
        (
            "for n in $(seq 140); do sleep 1000 & done; (for n in $(seq 100); do sleep 1000 & done) || exec sleep 1000",
            "build_processes",
        ),
    ] {
        commit_build(&anna, script);
        anna.refused("shop", "main", reason);
    }
    environment.ok(["apply", "--yes", &fleet(&environment, "build_time = \"3s\"")]);
    commit_build(&anna, "sleep 1000");
    anna.refused("shop", "main", "build_time");
    assert_eq!(anna.branch("shop", "main"), good);
    cluster.stop();
}

#[test]
fn ctrl_c_cancels_the_build() {
    require::program("nix");
    let environment = with_nix();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let token = environment.ok(["dev", "token"]);
    let by_http = format!("http://anna:{}@127.0.0.1:{}/shop", token.trim(), cluster.running()["git"]["http"]);
    let mark = format!("1000.{}", std::process::id());
    commit_build(
        &anna,
        &format!("trap \"\" TERM INT HUP; setsid sleep {mark} & echo silent from now on; sleep {mark}"),
    );
    for url in [anna.url("shop"), by_http] {
        let mut git = anna.command(&["push", &url, "main"]).stderr(Stdio::piped()).process_group(0).spawn().unwrap();
        let mut lines = BufReader::new(git.stderr.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("silent from now on")) && is_running(&mark));
        // Git ends in the same way as by SIGINT, which it ignores if the tests run in the background of a script.
        kill_process_group(Pid::from_child(&git), Signal::TERM).unwrap();
        git.wait().unwrap();
        wait_for(&format!("the end of the build after a push to {url}"), || !is_running(&mark));
    }
    assert_eq!(anna.branch("shop", "main"), None);
    cluster.stop();
}

#[test]
fn a_flake_may_not_set_the_operators_options() {
    require::program("nix");
    let environment = with_nix();
    let mut anna = Pusher::new(&environment, "anna");
    let nixpkgs = nixpkgs(&environment, b"kernel", b"initrd");
    let cluster = anna.start_dev(&environment, &["--servers", "1", "--nixpkgs", &nixpkgs]);
    let own = "networking.hostName = name; fileSystems.\"/\".device = \"/dev/vdb\"; boot.loader.grub.enable = true;";
    anna.commit(&[("flake.nix", &example_flake(&nixpkgs).replace("networking.hostName = name;", own))]);
    let said = anna.refused(
        "shop",
        "main:skytest1 main:skytest9",
        "sets boot.loader.grub.enable, fileSystems, which only the operator",
    );
    assert_has(&said, &["there is no configuration skytest9, only: skytest1 skytest2 skytest3 skytest4"]);
    cluster.stop();
}

#[test]
fn dockerfile_and_compose_builds_run_without_the_servers_privileges() {
    require::programs(&["podman", "/bin/busybox"]);
    let registry = TestRegistry::start();
    registry.push("library/busybox", "1.37", &TestImage::busybox());
    let mut environment = TestEnvironment::new();
    environment.set("ICEFIELD_REGISTRY_MIRROR", format!("http://{}", registry.address()));
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    fs::copy("/bin/busybox", anna.directory.join("sh")).unwrap();
    let dockerfile = "FROM scratch\nCOPY sh /bin/sh\nCOPY sh /bin/busybox\n\
                      RUN busybox mkdir /www && busybox chown 1000 /www && busybox cat /proc/self/uid_map > /www/index.html\n\
                      USER 1000\nEXPOSE 8000\nCMD [\"busybox\", \"httpd\", \"-f\", \"-p\", \"8000\", \"-h\", \"/www\"]\n";
    anna.commit(&[("Dockerfile", dockerfile)]);
    let users = get(&address(&anna.push("shop", "main"))).unwrap();
    assert_eq!(users.split_whitespace().collect::<Vec<_>>(), ["0", "1879048192", "65536"]);

    anna.commit(&[(
        "compose.yaml",
        "services:\n  idle:\n    image: busybox:1.37\n    command: sleep 1000\n    init: true\n",
    )]);
    assert_has(&anna.push("stack", "main"), &["found compose.yaml", "✓ stack/idle/0 is healthy"]);
    cluster.stop();
}
