//! Tests files that would overload the machine if they were not evaluated in a separate process. The worker is this
//! same program, called with other arguments.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use icefield_lang::{DirectoryLoader, Evaluation, Limits, Request, evaluate, evaluate_isolated, worker_main};
use libtest_mimic::{Arguments, Trial};
use tempfile::TempDir;

const WORKER: &str = "be-the-worker";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|argument| argument == WORKER) {
        let status = worker_main(&mut std::io::stdin().lock(), &mut std::io::stdout().lock());
        return ExitCode::from(u8::try_from(status).unwrap_or(1));
    }
    let mut arguments = Arguments::from_args();
    // Tests run one after the other by default, because some of them measure time.
    arguments.test_threads.get_or_insert(1);
    let trial = |(name, test): (&str, fn())| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    };
    let tests = TESTS.into_iter().map(trial).collect();
    libtest_mimic::run(&arguments, tests).exit_code()
}

type Test = (&'static str, fn());

const TESTS: [Test; 18] = [
    ("a_good_file_gives_the_same_as_in_process", a_good_file_gives_the_same_as_in_process),
    ("endless_recursion", || hits("def f(n):\n    return f(n + 1)\nf(0)\n", "calls nest deeper than 200")),
    ("a_loop_of_a_billion", || hits("for i in range(1000000000):\n    pass\n", "more than 20000000 steps")),
    ("a_text_of_a_gigabyte", || hits("x = \"x\" * (1 << 30)\n", "more than 512 MiB of memory")),
    ("a_list_that_doubles", || hits("x = [1]\nfor i in range(100):\n    x = x + x\n", "MiB of memory")),
    ("a_list_of_two_billion", || hits("x = list(range(2147483647))\n", "MiB of memory")),
    ("a_loop_inside_the_interpreter", a_loop_inside_the_interpreter),
    ("nested_brackets", || {
        hits(&format!("x = {}1{}\n", "(".repeat(100_000), ")".repeat(100_000)), "nest deeper than 200")
    }),
    ("nested_operators", || hits(&format!("x = {}1\n", "not ".repeat(500_000)), "nests too deeply")),
    ("a_long_chain_of_operators", || hits(&format!("x = 1{}\n", " + 1".repeat(900_000)), "nests too deeply")),
    ("files_that_load_each_other", files_that_load_each_other),
    ("a_hundred_megabytes", a_hundred_megabytes),
    ("a_directory", a_directory),
    ("junk", junk),
    ("nothing_there", nothing_there),
    ("a_pipe", a_pipe),
    ("links", links),
    ("no_worker", no_worker),
];

fn worker() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.arg(WORKER);
    command
}

fn request(directory: &Path, limits: Limits) -> Request {
    Request {
        directory: directory.to_owned(),
        subdirectory: String::new(),
        root: "icefield.star".into(),
        vars: BTreeMap::new(),
        limits,
        team: None,
        overlay: BTreeMap::new(),
    }
}

fn in_directory(directory: &Path) -> Evaluation {
    // On a busy machine, the default timeout could come before the limit under test.
    let limits = Limits { time: Duration::from_secs(300), ..Limits::default() };
    evaluate_isolated(worker(), &request(directory, limits))
}

fn directory_with(text: impl AsRef<[u8]>) -> TempDir {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("icefield.star"), text).unwrap();
    directory
}

fn rendered(evaluation: &Evaluation) -> String {
    evaluation.diagnostics.iter().map(|diagnostic| diagnostic.render(false) + "\n").collect()
}

/// Checks that evaluating `text` ends soon, with one error that contains `expected` and advice.
fn hits(text: &str, expected: &str) {
    says(&in_directory(directory_with(text).path()), expected);
}

fn says(evaluation: &Evaluation, expected: &str) {
    let text = rendered(evaluation);
    assert!(evaluation.spec.is_none());
    assert!(text.contains(expected), "{text}");
    assert!(evaluation.diagnostics.iter().all(|diagnostic| diagnostic.help.is_some()), "{text}");
}

fn a_good_file_gives_the_same_as_in_process() {
    let text = "cluster(\"shop\")\nprint(\"hello\")\nbase(\"a\", modules = [nix_file(\"nix/a.nix\")])\n\
                service(\"web\", run = exec([\"true\"]), replicas = var(\"n\", default = 2))\n";
    let directory = directory_with(text);
    fs::create_dir(directory.path().join("nix")).unwrap();
    fs::write(directory.path().join("nix/a.nix"), "{ }").unwrap();
    let mut request = request(directory.path(), Limits::default());
    request.vars.insert("n".into(), "7".into());
    let isolated = evaluate_isolated(worker(), &request);
    let loader = DirectoryLoader::new(directory.path(), request.limits.source);
    let direct = evaluate("icefield.star", &loader, &request.vars, &request.limits);
    assert_eq!(isolated, direct);
    assert_eq!(isolated.files, ["icefield.star", "nix/a.nix"]);
    assert_eq!(isolated.notes, ["hello"]);
    assert_eq!(isolated.spec.unwrap().replica_count(), 7);
}

fn a_loop_inside_the_interpreter() {
    let directory = directory_with("x = [max(range(2147483647)) for i in range(1000)]\n");
    let limits = Limits { time: Duration::from_secs(2), ..Limits::default() };
    says(&evaluate_isolated(worker(), &request(directory.path(), limits)), "timed out after 2 s");
}

fn files_that_load_each_other() {
    let directory = directory_with("load(\"b.star\", \"b\")\n");
    fs::write(directory.path().join("b.star"), "load(\"icefield.star\", \"a\")\nb = 1\n").unwrap();
    says(&in_directory(directory.path()), "load cycle: icefield.star → b.star → icefield.star");
}

fn a_hundred_megabytes() {
    let directory = directory_with("");
    let file = fs::File::create(directory.path().join("icefield.star")).unwrap();
    file.set_len(100_000_000).unwrap();
    says(&in_directory(directory.path()), "larger than 4 MiB");
}

fn a_directory() {
    let directory = TempDir::new().unwrap();
    fs::create_dir(directory.path().join("icefield.star")).unwrap();
    says(&in_directory(directory.path()), "it is a directory");
}

fn junk() {
    says(&in_directory(directory_with([b'a', b'\n', 0xff, 0xfe]).path()), "not UTF-8 (invalid byte at offset 2)");
    says(&in_directory(directory_with("x = 1\0").path()), "not UTF-8 (invalid byte at offset 5)");
}

fn nothing_there() {
    let directory = TempDir::new().unwrap();
    let evaluation = in_directory(directory.path());
    says(&evaluation, "cannot read \"icefield.star\": no such file");
    assert_eq!(evaluation.files, ["icefield.star"]);
    says(&in_directory(&directory.path().join("gone")), "no such file");
}

fn a_pipe() {
    let directory = TempDir::new().unwrap();
    let status = Command::new("mkfifo").arg(directory.path().join("icefield.star")).status().unwrap();
    assert!(status.success());
    assert!(rendered(&in_directory(directory.path())).contains("it is not a regular file"));
}

fn links() {
    let outside = TempDir::new().unwrap();
    fs::write(outside.path().join("secret.star"), "secret = 1\n").unwrap();
    let directory = directory_with("load(\"out.star\", \"secret\")\nload(\"in.star\", \"x\")\ncluster(\"shop\")\n");
    fs::write(directory.path().join("real.star"), "x = 1\n").unwrap();
    symlink("real.star", directory.path().join("in.star")).unwrap();
    symlink(outside.path().join("secret.star"), directory.path().join("out.star")).unwrap();
    let evaluation = in_directory(directory.path());
    says(&evaluation, "cannot read \"out.star\": a symlink points outside the project directory");
    assert_eq!(evaluation.diagnostics.len(), 1, "{}", rendered(&evaluation));
}

fn no_worker() {
    let directory = directory_with("cluster(\"shop\")\n");
    let with = |program: &str, argument: &str, time| {
        let mut command = Command::new(program);
        command.arg(argument);
        rendered(&evaluate_isolated(command, &request(directory.path(), Limits { time, ..Limits::default() })))
    };
    let long = Limits::default().time;
    assert!(with("/nonexistent/worker", "", long).contains("cannot start the evaluation worker"));
    assert!(with("true", "", long).contains("without a response"));
    assert!(with("echo", "{}", long).contains("without a response"));
    assert!(with("sleep", "3600", Duration::from_millis(200)).contains("timed out after 0.2 s"));
}
