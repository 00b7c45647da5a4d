//! The comparison of the same systems on Icefield's own cluster and on another platform, for the tables of docs/platforms.md.

use std::fs;
use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use icefield_lab::write_script;

use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, service};

/// The name of each workload, and its observed behaviour.
pub(super) type Observations = Vec<(&'static str, String)>;

/// Compares the observations with the table that follows the comment `name`. With `UPDATE_SCHEMAS`, writes that table.
pub(super) fn check_table(name: &str, platform: &str, own: &Observations, others: &Observations) {
    let mut table = format!("| system | on Icefield | on {platform} |\n|---|---|---|\n");
    for ((system, own), (_, other)) in own.iter().zip(others) {
        table += &format!(
            "| {system} | {own} | {} |\n",
            if own == other { "the same".into() } else { format!("**{other}**") }
        );
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/platforms.md");
    // Another test may be writing its own table.
    let lock = fs::File::open(&path).unwrap();
    lock.lock().unwrap();
    let document = fs::read_to_string(&path).unwrap();
    let mark = format!("<!-- written by tests/platforms/{name}.rs -->\n");
    let (before, rest) = document.split_once(&mark).unwrap();
    let listed: String = rest.split_inclusive('\n').take_while(|line| line.starts_with('|')).collect();
    if std::env::var_os("UPDATE_SCHEMAS").is_some() {
        return fs::write(&path, format!("{before}{mark}{table}{}", &rest[listed.len()..])).unwrap();
    }
    assert!(listed == table, "docs/platforms.md says:\n{listed}\nbut this was seen:\n{table}");
}

/// A service that answers a connection with the output of a shell command, as (description, name, command, further arguments of
/// `service()`).
pub(super) type System = (&'static str, &'static str, &'static str, &'static str);

pub(super) const SYSTEMS: [System; 12] = [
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

pub(super) fn declare(environment: &TestEnvironment, systems: &[System]) {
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
    file.extend(systems.iter().map(|(_, name, command, more)| format!("system({name:?}, {command:?}, {more})\n")));
    environment.write("icefield.star", &file);
    environment.write("app/tools/greeting", "hello from a directory");
    write_script(&environment.path("app/tools/greet"), "#!/bin/busybox sh\ncat $PACKAGE/tools/greeting\n");
    write_script(&environment.path("app/serve"), SERVE);
}

/// Returns a workload's response. Retries until there is one, because routes lag slightly behind readiness.
pub(super) fn ask(name: &str, address: SocketAddr) -> String {
    let mut answer = String::new();
    wait_for(&format!("{name} to answer"), || {
        let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_secs(2)) else { return false };
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        stream.read_to_string(&mut answer).is_ok() && !answer.is_empty()
    });
    format!("`{}`", answer.trim())
}

pub(super) fn on_icefield(systems: &[System]) -> Observations {
    let environment = TestEnvironment::new();
    declare(&environment, systems);
    let cluster = DevCluster::start(&environment, &environment.path("icefield.star"), None);
    environment.ok(["secret", "set", "key", "--file", environment.write("key", "hunter2").to_str().unwrap()]);
    environment.ok(["apply", "--yes"]);
    let status = cluster.status();
    let address =
        |name| format!("127.0.0.1:{}", service(&status, name)["replicas"][0]["ports"]["main"]).parse().unwrap();
    let observations = systems.iter().map(|(description, name, ..)| (*description, ask(name, address(name)))).collect();
    cluster.stop();
    observations
}
