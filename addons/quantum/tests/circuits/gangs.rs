//! Gangs of replicas in this process, each with a runtime of its own, over real connections.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use icefield_quantum::{Gang, Outcome, Replica, RunKey, RunState, Settings, Stage, Task, simulate};
use tokio::runtime::Runtime;

use super::program;

/// Returns layers of rotations and entangling gates on 12 qubits, with gates of every kind on the highest qubits.
fn circuit(layers: usize, last: &str) -> String {
    let mut source = "qubit[12] q; bit[12] c;".to_owned();
    for layer in 0..layers {
        for qubit in 0..12 {
            write!(source, "u3({layer}.3, {qubit}.1, 0.7) q[{qubit}];").unwrap();
        }
        write!(source, "cx q[{}], q[11]; swap q[10], q[2]; ccx q[11], q[10], q[5]; rxx(0.4) q[10], q[11];", layer % 11)
            .unwrap();
    }
    source + last
}

fn task(source: &str) -> Task {
    let observables = vec!["X11 Z0 - Y10".parse().unwrap()];
    let settings = Settings { amplitudes: 8, observables, seed: 5, checkpoint: Duration::ZERO, ..Settings::default() };
    Task::new(program(source), settings).unwrap()
}

struct Run {
    task: Task,
    directory: tempfile::TempDir,
    key: RunKey,
    /// The node, the port and the runtime of each replica.
    replicas: Vec<(String, u16, Option<Runtime>)>,
}

impl Run {
    fn start(task: &Task, nodes: &[&str]) -> Self {
        let key = RunKey::from_pem(RunKey::generate().unwrap().as_bytes()).unwrap();
        let replicas = nodes.iter().map(|_| (String::new(), 0, None)).collect();
        let mut run = Self { task: task.clone(), directory: tempfile::tempdir().unwrap(), key, replicas };
        nodes.iter().enumerate().for_each(|(rank, node)| run.place(rank, node));
        run
    }

    fn directory_of(&self, rank: usize) -> PathBuf {
        self.directory.path().join(format!("{}-{rank}", self.replicas[rank].0))
    }

    /// Starts a replica on a node, and ends its predecessor.
    fn place(&mut self, rank: usize, node: &str) {
        // An address of its own keeps other tests from taking the port.
        let address = self.address();
        let port = TcpListener::bind((address.as_str(), 0)).unwrap().local_addr().unwrap().port();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        if let (_, _, Some(before)) = std::mem::replace(&mut self.replicas[rank], (node.into(), port, None)) {
            before.shutdown_background();
        }
        let endpoints = self.directory.path().join("endpoints");
        let size = self.replicas.len();
        let directory = self.directory_of(rank);
        let gang =
            Gang { rank, size, node: node.into(), listen: (address.clone(), port), endpoints, key: self.key.clone() };
        std::fs::create_dir_all(&directory).unwrap();
        let listed = self.replicas.iter().enumerate().filter(|(_, replica)| replica.1 > 0).map(|(index, (node, port, _))| {
            serde_json::json!({"index": index, "node": node, "address": address, "ports": {Gang::PORT: port}})
        });
        std::fs::write(&gang.endpoints, serde_json::to_vec(&listed.collect::<Vec<_>>()).unwrap()).unwrap();
        runtime.spawn(Replica { task: self.task.clone(), directory, gang: (size > 1).then_some(gang) }.run());
        self.replicas[rank].2 = Some(runtime);
    }

    fn address(&self) -> String {
        let [a, b, c, ..] = *blake3::hash(self.directory.path().as_os_str().as_encoded_bytes()).as_bytes();
        format!("127.{}.{b}.{}", a % 64 + 1, c % 250 + 1)
    }

    #[track_caller]
    fn wait_for<T>(&self, wanted: impl Fn(RunState) -> Option<T>) -> T {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let json = std::fs::read(self.directory_of(0).join("state.json")).unwrap_or_default();
            let state: Option<RunState> = serde_json::from_slice(&json).ok();
            if let Some(found) = state.clone().and_then(&wanted) {
                return found;
            }
            assert!(Instant::now() < deadline && !state.as_ref().is_some_and(RunState::is_final), "{state:?}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    #[track_caller]
    fn outcome(&self) -> Outcome {
        self.wait_for(|state| if let RunState::Done(outcome) = state { Some(*outcome) } else { None })
    }

    #[track_caller]
    fn saved_beyond(&self, share: f64) -> f64 {
        self.wait_for(
            |state| if let RunState::Running(own) = state { own.saved.filter(|saved| *saved > share) } else { None },
        )
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.replicas.drain(..).filter_map(|(_, _, runtime)| runtime).for_each(Runtime::shutdown_background);
    }
}

#[track_caller]
fn assert_same(found: &Outcome, expected: &Outcome) {
    let found = &found.results;
    let expected = &expected.results;
    assert_eq!(found.counts, expected.counts);
    assert_eq!((found.amplitudes.len(), found.expectations.len()), (8, 1));
    for (a, b) in found.amplitudes.iter().zip(&expected.amplitudes) {
        assert!(a.state == b.state && (a.re - b.re).abs() + (a.im - b.im).abs() < 1e-10, "{a:?} {b:?}");
    }
    assert!((found.expectations[0].value - expected.expectations[0].value).abs() < 1e-10);
}

#[test]
fn a_split_state_gives_the_same_results() {
    let task = task(&circuit(6, ""));
    let whole = simulate(&task).unwrap();
    for nodes in [&["a", "b"][..], &["a", "a", "b", "c"]] {
        let split = Run::start(&task, nodes).outcome();
        assert_same(&split, &whole);
        assert!(
            split.replicas == nodes.len() && split.exchange_bytes > 16 << 10 && split.resumed.is_none(),
            "{split:?}"
        );
    }
}

#[test]
fn a_run_resumes_from_its_checkpoint_whichever_node_is_lost() {
    let task = task(&circuit(1000, ""));
    let mut run = Run::start(&task, &["a", "b", "b", "c"]);
    let first = run.saved_beyond(0.0);
    run.place(1, "d");
    run.place(2, "e");
    let second = run.saved_beyond(first + 0.1);
    run.place(0, "f");
    let outcome = run.outcome();
    assert!(outcome.resumed >= Some(second), "{:?} after {second}", outcome.resumed);
    assert_same(&outcome, &simulate(&task).unwrap());
}

#[test]
fn shots_with_measurements_in_between_run_on_a_split_state() {
    let source = "qubit[11] q; bit[2] c; ry(1) q[10]; c[0] = measure q[10]; if (c[0]) x q[0]; c[1] = measure q[0];";
    let settings = Settings { shots: 60, checkpoint: Duration::ZERO, ..Settings::default() };
    let counts = Run::start(&Task::new(program(source), settings).unwrap(), &["a", "b"]).outcome().results.counts;
    assert_eq!((counts.keys().collect::<Vec<_>>().len(), counts["00"] + counts["11"]), (2, 60), "{counts:?}");
}

#[test]
fn unauthenticated_clients_and_other_runs_cannot_join() {
    let task = task(&circuit(2, ""));
    let mut run = Run::start(&task, &["a", "b"]);
    let own = std::mem::replace(&mut run.key, RunKey::from_pem(RunKey::generate().unwrap().as_bytes()).unwrap());
    run.place(0, "c");
    run.wait_for(|state| (state == RunState::Connecting).then_some(()));
    let connect = || TcpStream::connect((run.address(), run.replicas[0].1)).unwrap();
    let mut strangers: Vec<TcpStream> = (0..20).map(|_| connect()).collect();
    strangers[0].write_all(&[1; 64]).unwrap();
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(run.wait_for(Some), RunState::Connecting);
    run.key = own;
    run.place(0, "d");
    assert_same(&run.outcome(), &simulate(&task).unwrap());
}

#[test]
fn a_run_ends_at_its_time_limit() {
    let settings = Settings { timeout: Duration::from_millis(50), ..Settings::default() };
    let run = Run::start(&Task::new(program(&circuit(300, "")), settings).unwrap(), &["a"]);
    let reason = run.wait_for(|state| if let RunState::Failed(reason) = state { Some(reason) } else { None });
    assert_eq!(reason, "the simulation timed out after 0.05 s");
    assert_eq!(Stage::of(&run.directory_of(0)), Stage::Failed);
}
