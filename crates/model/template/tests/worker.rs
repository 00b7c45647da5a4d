//! Tests templates that would overload a server or an agent if they were not rendered in a separate process. The worker
//! is this same program, called with other arguments.

use std::collections::BTreeMap;
use std::iter;
use std::process::{Command, ExitCode};
use std::time::Duration;

use icefield_spec::template::TemplateData;
use icefield_spec::{ReplicaIndex, SecretName, Spec};
use icefield_worker::{Limits, TemplateWorker, WorkerError, run_worker};
use libtest_mimic::{Arguments, Trial};
use serde_json::json;

const WORKER: &str = "be-the-worker";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|argument| argument == WORKER) {
        let status = icefield_template::worker_main(std::io::stdin().lock(), &mut std::io::stdout().lock());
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

const TESTS: [(&str, fn()); 9] = [
    ("submitted_references_are_replaced", submitted_references_are_replaced),
    ("all_templates_of_a_replica_are_rendered", all_templates_of_a_replica_are_rendered),
    ("a_huge_text", a_huge_text),
    ("steps_that_take_long", steps_that_take_long),
    ("failures_never_leak_secrets", failures_never_leak_secrets),
    ("a_spec_is_checked_with_its_templates", a_spec_is_checked_with_its_templates),
    ("a_spec_without_templates_needs_no_process", a_spec_without_templates_needs_no_process),
    ("large_requests_and_responses_are_transferred", large_requests_and_responses_are_transferred),
    ("the_kernel_sets_the_limits", the_kernel_sets_the_limits),
];

/// A template that needs too much memory, within the limit on steps: the capital of this letter is three times as long.
const HUGE: &str = r#"{% set x = ("ΐ" * 12000000) | upper %}"#;

fn worker() -> TemplateWorker {
    TemplateWorker::new(vec![std::env::current_exe().unwrap().into(), WORKER.into()])
}

fn data() -> TemplateData {
    let secret = (SecretName::new("key").unwrap(), "hunter2".to_owned());
    TemplateData { index: ReplicaIndex::new(3), secrets: BTreeMap::from([secret]), ..TemplateData::default() }
}

fn failure(templates: &[&str]) -> (usize, String) {
    let (at, error) = worker().render(&data(), templates).unwrap_err();
    (at, error.to_string())
}

fn all_templates_of_a_replica_are_rendered() {
    let large = "x".repeat(1 << 20);
    let texts = worker().render(&data(), &["{{ index }}\n", "{{ secrets.key }}", &large, ""]).unwrap();
    let texts: Vec<&str> = texts.iter().map(|text| text.as_str()).collect();
    assert_eq!(texts, ["3\n", "hunter2", &large, ""]);
}

fn a_huge_text() {
    let (at, error) = failure(&["good", HUGE, "never come to"]);
    assert_eq!((at, error.as_str()), (1, "the template needs more than 64 MiB of memory"));
}

fn steps_that_take_long() {
    let slow = r#"{% set x = "a" * 9000000 %}{% for i in range(50000) %}{% set y = x[8999999] %}{% endfor %}"#;
    assert_eq!(failure(&[slow]), (0, "the template timed out after 5 s".into()));
}

fn failures_never_leak_secrets() {
    for template in ["{{ secrets.key | int }}", "{{ secrets.key.x }}", "{{ secrets.key() }}"] {
        let (_, error) = failure(&[template]);
        assert!(!error.contains("hunter2"), "{error}");
    }
    let missing = TemplateWorker::new(vec!["/nonexistent/worker".into()]);
    let (_, error) = missing.render(&data(), &[""]).unwrap_err();
    assert!(error.message.contains("cannot start the worker"), "{error}");
}

/// Returns a spec with one service that has these templates.
fn spec(templates: &[&str]) -> Spec {
    let file = |(at, template): (usize, &&str)| {
        (format!("f{at}"), json!({"mode": "0644", "content": {"kind": "template", "template": template}}))
    };
    let files: serde_json::Map<_, _> = templates.iter().enumerate().map(file).collect();
    let run = json!({"kind": "exec", "command": ["true"]});
    let unit = json!({"run": run, "cpu": "1m", "memory": "64MiB", "files": files, "ports": {"http": "dynamic"}});
    serde_json::from_value(json!({"schema": 1, "cluster": "c", "services": {"web": {"replicas": 1, "unit": unit}}}))
        .unwrap()
}

fn a_spec_is_checked_with_its_templates() {
    assert_eq!(worker().check(&mut spec(&["{{ ports.http }}"])).lines(), Vec::<String>::new());
    let peers = "{{ endpoints.web.http[0] }}";
    let mut bad = spec(&[peers, "{{ secrets.key | int }}", "{{ nothing }}", HUGE, "{{ service | int }}"]);
    let problems = worker().check(&mut bad).lines();
    assert!(problems[2].contains("unknown template variable \"nothing\""), "{problems:#?}");
    assert!(problems[0].contains("when there are no endpoints"), "{problems:#?}");
    assert!(problems[1].starts_with("services.web.files.f1: "), "{problems:#?}");
    let huge = "services.web.files.f3: the file \"f3\", the template needs more than 64 MiB of memory (check for a string or \
                    list that grows without bound)";
    assert_eq!(problems[3..], [huge], "what is after it is not tried");
}

fn submitted_references_are_replaced() {
    let mut forged = serde_json::to_value(spec(&["{{ secrets.key }}"])).unwrap();
    forged["services"]["web"]["unit"]["files"]["f0"]["content"]["references"] = json!([{"secret": "other"}]);
    let mut forged: Spec = serde_json::from_value(forged).unwrap();
    assert!(worker().check(&mut forged).is_empty());
    assert_eq!(forged.services["web"].unit.secret_names(), [SecretName::new("key").unwrap()].into());
}

fn a_spec_without_templates_needs_no_process() {
    let nobody = TemplateWorker::new(vec!["/nonexistent/worker".into()]);
    assert!(nobody.check(&mut spec(&[])).is_empty());
    assert_eq!(nobody.render(&data(), &[]).unwrap().len(), 0);
    assert!(!nobody.check(&mut spec(&["a"])).is_empty());
}

const SOME: Limits = Limits { memory: 64 << 20, time: Duration::from_secs(20), max_output: 64 << 20 };

fn large_requests_and_responses_are_transferred() {
    let long = "x".repeat(1 << 20);
    let answer = run_worker(Command::new("cat"), iter::repeat_n(&long, 20), &SOME);
    assert_eq!((answer.output.len(), answer.result), (20 * ((1 << 20) + 3), Ok(())));
    let answer = run_worker(Command::new("cat"), iter::repeat_n(&long, 20), &Limits { max_output: 1 << 20, ..SOME });
    assert_eq!(answer.result, Err(WorkerError::TooLong));
    // A worker that reads no input must not block the caller.
    assert_eq!(run_worker(Command::new("true"), iter::repeat(&long), &SOME).result, Ok(()));
    let answer = run_worker(
        Command::new("yes"),
        iter::repeat(&long),
        &Limits { time: Duration::from_millis(300), max_output: usize::MAX - 1, ..SOME },
    );
    assert_eq!(answer.result, Err(WorkerError::TimedOut));
}

fn the_kernel_sets_the_limits() {
    let mut shell = Command::new("sh");
    shell.args(["-c", "read line; ulimit -c; ulimit -v; ulimit -t"]);
    let answer = run_worker(shell, iter::once(()), &SOME);
    assert_eq!(String::from_utf8(answer.output).unwrap(), format!("0\n{}\n20\n", (64 + 128) << 10));
}
