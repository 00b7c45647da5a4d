//! The first half of the conformance suite: the environment and connectivity of workloads, with a real kubelet.

use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use icefield_lab::{Hosts, TestImage, require, write_script};
use serde_json::json;

use super::conformance::{Observations, check_table};
use super::{KubernetesLab, is_ready, text};
use crate::common::secure::wait_for;
use crate::common::{BUSYBOX_PACKAGE, DevCluster, TestEnvironment, output, service};

/// Each system is a service that answers a connection with the output of a shell command, as (description, name, command,
/// further arguments of `service()`).
const SYSTEMS: [(&str, &str, &str, &str); 12] = [
    (
        "variables",
        "variables",
        r#"echo "$A" $(test $B = :$PORT_MAIN && echo and its port)"#,
        r#"env = {"A": "$$5 $$(X) $ICEFIELD_SERVICE", "B": ":$PORT_MAIN"}"#,
    ),
    ("a secret in a variable", "secret", "echo $KEY", r#"env = {"KEY": secret("key")}"#),
    ("a secret in a file", "secret-file", "cat $FILE_KEY", r#"files = [file("key", content = secret("key"))]"#),
    (
        "a file and a template",
        "files",
        "cat $FILE_A $FILE_B_C",
        r#"files = [file("a", content = "plain, "), file("b/c", content = template("{{ service }} of {{ cluster }}"))]"#,
    ),
    ("a program with its files", "package", "tools/greet", ""),
    ("the directory that it starts in", "directory", "echo *", ""),
    ("a call by the file of endpoints", "caller", "call pair", r#"uses = ["pair"]"#),
    ("a call into another namespace", "stranger", "call bank.vault", r#"uses = ["bank/vault"]"#),
    (
        "the endpoints of two replicas",
        "counter",
        "grep -o address $ICEFIELD_ENDPOINTS/pair.json | wc -l",
        r#"uses = ["pair"]"#,
    ),
    ("the index of a replica", "index", "test $ICEFIELD_INDEX = 0 && echo 0 || echo a name", ""),
    ("the index of one with a volume", "stateful", "echo $ICEFIELD_INDEX", r#"volumes = {"data": volume()}"#),
    ("a volume after a crash", "survivor", "cat $VOLUME_DATA/starts", r#"volumes = {"data": volume()}"#),
];

/// Serves `$1`. The survivor crashes at its first start.
const SERVE: &str = r#"#!/bin/busybox sh
if [ "$ICEFIELD_SERVICE" = survivor ]; then
  [ -e "$VOLUME_DATA/starts" ] || { echo -n "still there" >"$VOLUME_DATA/starts"; exit 1; }
fi
call='call() { nc $(sed -E "s/.*\"address\": *\"([^\"]*)\".*\"main\": *([0-9]+).*/\1 \2/" <<END
$(tr -d "\n" <$ICEFIELD_ENDPOINTS/$1.json)
END
) </dev/null; }'
exec /bin/busybox nc -ll -p "$PORT_MAIN" -e /bin/busybox sh -c "$call; $1"
"#;

fn declare(environment: &TestEnvironment) {
    let mut file = String::from(
        r#"cluster("conformance")
node("only", cpu = 8, memory = "8GiB")
namespace("bank")
def system(name, answer, **more):
    run = exec(["./serve", answer.replace("$", "$$")], package = directory("app"))
    service(name, run = run, cpu = "10m", ports = {"main": dynamic()}, health = tcp("main"), update = rolling(deadline = "90s"), **more)
system("pair", "echo pair answers", replicas = 2)
system("vault", "echo vault answers", namespace = "bank")
"#,
    );
    file.extend(SYSTEMS.map(|(_, name, command, more)| format!("system({name:?}, {command:?}, {more})\n")));
    environment.write("icefield.star", &file);
    environment.write("app/tools/greeting", "hello from a directory");
    write_script(&environment.path("app/tools/greet"), "#!/bin/busybox sh\ncat $PACKAGE/tools/greeting\n");
    write_script(&environment.path("app/serve"), SERVE);
}

/// Returns a workload's response. Retries until there is one, because routes lag slightly behind readiness.
fn ask(name: &str, address: SocketAddr) -> String {
    let mut answer = String::new();
    wait_for(&format!("{name} to answer"), || {
        let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_secs(2)) else { return false };
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        stream.read_to_string(&mut answer).is_ok() && !answer.is_empty()
    });
    format!("`{}`", answer.trim())
}

fn on_icefield() -> Observations {
    let environment = TestEnvironment::new();
    declare(&environment);
    let cluster = DevCluster::start(&environment, &environment.path("icefield.star"), None);
    environment.ok(["secret", "set", "key", "--file", environment.write("key", "hunter2").to_str().unwrap()]);
    environment.ok(["apply", "--yes"]);
    let status = cluster.status();
    let address =
        |name| format!("127.0.0.1:{}", service(&status, name)["replicas"][0]["ports"]["main"]).parse().unwrap();
    let observations = SYSTEMS.map(|(description, name, ..)| (description, ask(name, address(name))));
    cluster.stop();
    observations.into()
}

#[test]
fn workloads_behave_the_same_on_both_platforms() {
    require::root();
    require::programs(&["containerd", "kubelet", "iptables", "nix"]);
    let coredns = require::program("coredns");
    let own = on_icefield();
    // All that this thread starts from now on shares a network of its own, which Kubernetes may change as it likes.
    let hosts = Hosts::new(1).unwrap();
    Hosts::enter(&hosts.namespace(1)).unwrap();
    let _groups = LeakedCgroups(cgroups());
    let mut lab = KubernetesLab::start(&[]);
    TestImage::busybox()
        .set("Cmd", json!(["sleep", "1000000"]))
        .set("Env", json!(["PATH=/bin"]))
        .write_archive(&lab.plane.path("busybox.tar"));
    std::fs::write(lab.plane.path("kubelet.sh"), include_str!("kubelet.sh")).unwrap();
    let plugins = coredns.ancestors().nth(2).unwrap().join("lib/cni");
    lab.plane.run(&format!(
        "unshare --mount --pid --fork --kill-child --mount-proc sh kubelet.sh {} {}",
        Hosts::address(1),
        plugins.display()
    ));
    let _logs = LogsOnFailure(lab.plane.path(""));
    wait_for("the node", || lab.api.list("/api/v1/nodes").iter().any(is_ready));

    declare(&lab.environment);
    lab.environment.set("ICEFIELD_SECRET_KEY", "hunter2");
    lab.expect(0, "apply --yes --base-image example.com/busybox:1");
    let address = |namespace: &str, name: &str| {
        let spec = &lab.api.get(&format!("/api/v1/namespaces/{namespace}/services/{name}"))["spec"];
        format!("{}:{}", text(&spec["clusterIP"]), spec["ports"][0]["port"]).parse().unwrap()
    };
    let other = SYSTEMS.map(|(description, name, ..)| (description, ask(name, address("conformance", name))));
    check_table("workloads", &own, &other.into());

    // A closure runs from the node's store, in an image that has nothing.
    let closure = format!(
        r#"cluster("closure")
service("hello", run = nix(nix_text("busybox", {BUSYBOX_PACKAGE:?}), ["nc", "-ll", "-p", "$PORT_MAIN", "-e", "readlink", "/proc/self/exe"]),
    ports = {{"main": dynamic()}})"#
    );
    lab.environment.write("closure/icefield.star", &closure);
    lab.environment.set("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstitute = false\n");
    lab.expect(0, "apply closure --yes");
    let spec = &lab.api.get("/api/v1/namespaces/closure/services/hello")["spec"];
    let answer = ask("hello", format!("{}:{}", text(&spec["clusterIP"]), spec["ports"][0]["port"]).parse().unwrap());
    assert!(answer.starts_with("`/nix/store/"), "{answer}");
}

/// Prints the tail of each log in a directory if the test fails.
struct LogsOnFailure(std::path::PathBuf);

impl Drop for LogsOnFailure {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "tail -n 12 unshare.log node/*.log | cut -c -400";
            eprintln!("{}", output(Command::new("sh").args(["-c", script]).current_dir(&self.0)));
        }
    }
}

/// Returns the cgroups that runc created for containerd, which are named by container ID.
fn cgroups() -> Vec<std::path::PathBuf> {
    let entries = |directory: &std::path::Path| {
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    let all = entries("/sys/fs/cgroup".as_ref()).flat_map(|top| entries(&top).chain([top.clone()]).collect::<Vec<_>>());
    all.filter(|path| path.file_name().is_some_and(|name| name.len() == 64)).collect()
}

/// On drop, removes new empty cgroups, which killing a node leaks.
struct LeakedCgroups(Vec<std::path::PathBuf>);

impl Drop for LeakedCgroups {
    fn drop(&mut self) {
        for _ in 0..50 {
            let mut left = cgroups();
            left.retain(|group| !self.0.contains(group) && std::fs::remove_dir(group).is_err());
            if left.is_empty() {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
