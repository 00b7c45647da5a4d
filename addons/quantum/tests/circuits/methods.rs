use icefield_quantum::{InvalidTask, Method, Observable, Settings, Task};

use super::{outcome, program};

const BELL: &str = "qubit[2] q; bit[2] c; h q[0]; cx q[0], q[1]; c = measure q;";

fn observing(texts: &[&str]) -> Settings {
    Settings { observables: texts.iter().map(|text| text.parse().unwrap()).collect(), ..Settings::default() }
}

fn ghz(qubits: usize, last: &str) -> String {
    format!("qubit[{qubits}] q; h q[0]; for int i in [1:{}] {{ cx q[i - 1], q[i]; }} {last}", qubits - 1)
}

#[test]
fn all_methods_agree() {
    for method in Method::ALL {
        let settings =
            Settings { method: Some(method), shots: 4000, ..observing(&["Z0 Z1", "2 - 0.5*X0X1 + y0 y1", "Z1"]) };
        let results = outcome(BELL, settings).results;
        assert_eq!(results.counts.keys().collect::<Vec<_>>(), ["00", "11"], "{method}");
        assert!(results.counts["00"].abs_diff(2000) < 150 && !results.approximate, "{method}: {results:?}");
        for (found, expected) in results.expectations.iter().zip([1.0, 0.5, 0.0]) {
            assert!((found.value - expected).abs() < 1e-9, "{method}: {found:?}");
        }
    }
}

#[test]
fn amplitudes_come_in_descending_order_and_shots_follow_them() {
    let source = "qubit[2] q; ry(2 * arccos(0.6)) q[1]; s q[1];";
    let results = outcome(source, Settings { amplitudes: 4, shots: 10_000, ..Settings::default() }).results;
    let rounded = |part: f64| (part * 1000.0).round() as i64;
    let found: Vec<_> =
        results.amplitudes.iter().map(|own| (own.state.as_str(), rounded(own.re), rounded(own.im))).collect();
    assert_eq!(found, [("10", 0, 800), ("00", 600, 0)]);
    assert!(results.counts["10"].abs_diff(6400) < 200, "{:?}", results.counts);
}

#[test]
fn wide_circuits_run_with_the_methods_that_suit_them() {
    let clifford = outcome(&ghz(200, ""), Settings::default());
    assert_eq!((clifford.method, clifford.results.counts.len()), (Method::Clifford, 2));
    let mps = |source: &str, bond_dimension| {
        outcome(source, Settings { method: Some(Method::Mps), shots: 50, bond_dimension, ..Settings::default() })
            .results
    };
    let exact = mps(&ghz(60, "t q[0];"), 2);
    assert_eq!((exact.counts.len(), exact.approximate), (2, false));
    assert!(mps(&ghz(4, "t q[0];"), 1).approximate);
}

#[test]
fn noise_has_its_known_effect() {
    let ones = |source: &str, noise: &str, method| {
        let settings = Settings { noise: Some(noise.parse().unwrap()), shots: 4000, method, ..Settings::default() };
        outcome(source, settings).results.counts["1"] as f64 / 4000.0
    };
    let looping = "qubit q; bit c; int n = 0; while (n < 1) { x q; n += 1; } c = measure q;";
    for (source, method) in [("qubit q; x q;", None), ("qubit q; x q;", Some(Method::DensityMatrix)), (looping, None)] {
        for (noise, expected) in [("depolarizing=0.3", 0.8), ("damping=0.3", 0.7), ("readout=0.1", 0.9)] {
            let found = ones(source, noise, method);
            assert!((found - expected).abs() < 0.03, "{source} with {noise} by {method:?}: {found}");
        }
    }
    let exact =
        outcome("qubit q; h q;", Settings { noise: Some("dephasing=0.36".parse().unwrap()), ..observing(&["X0"]) });
    assert_eq!(exact.method, Method::DensityMatrix);
    assert!((exact.results.expectations[0].value - 0.8).abs() < 1e-9, "{exact:?}");
}

#[test]
fn what_a_method_cannot_give_is_refused() {
    let refusal = |source: &str, settings| Task::new(program(source), settings).unwrap_err();
    let amplitudes = Settings { amplitudes: 1, ..Settings::default() };
    assert_eq!(refusal(&format!("{BELL} x q;"), amplitudes.clone()), InvalidTask::NoFinalState);
    assert_eq!(refusal(BELL, Settings { method: Some(Method::Mps), ..amplitudes }), InvalidTask::NoAmplitudes);
    let clifford = Settings { method: Some(Method::Clifford), ..Settings::default() };
    assert_eq!(refusal("qubit q; t q;", clifford), InvalidTask::NotClifford);
    assert!(matches!(refusal(BELL, observing(&["Z2"])), InvalidTask::NoSuchQubit { qubit: 2, last: 1, .. }));
    let many = Settings { shots: Task::MAX_SHOTS, ..Settings::default() };
    assert!(matches!(refusal("qubit[100] q; h q;", many), InvalidTask::TooManyShots(_)));
    for text in ["", "Z", "Z0 Z0", "Q1", "Z0 +", "nan Z0", "Z0 2"] {
        assert!(text.parse::<Observable>().is_err(), "{text:?}");
    }
}

#[test]
fn the_memory_of_any_width_can_be_computed() {
    let task = Task::new(program(&ghz(60, "t q[0];")), Settings::default()).unwrap();
    assert_eq!(task.state_memory(30, 1), 16 << 30);
    assert_eq!(task.state_memory(30, 4), 6 << 30);
    assert_eq!(task.memory(1 << 20, 256), u128::MAX);
    assert_eq!(task.replica_counts(12).collect::<Vec<_>>(), [1, 2, 4]);
}
