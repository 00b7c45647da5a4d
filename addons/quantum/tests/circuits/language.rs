use icefield_quantum::{ControlFlow, Program, QasmFile, Settings, Task, simulate};
use proptest::prelude::*;

use super::{certain, counts, outcome, program, read_with};

#[track_caller]
fn refusal(source: &str) -> String {
    read_with(source, &[], QasmFile::default()).unwrap_err().to_string()
}

#[test]
fn results_are_written_as_qiskit_writes_them() {
    let two = "OPENQASM 2.0; include \"qelib1.inc\"; qreg q[3]; creg a[2]; creg b[1]; x q[0]; x q[2];";
    assert_eq!(certain(&format!("{two} measure q[0] -> a[0]; measure q[1] -> a[1]; measure q[2] -> b[0];")), "1 01");
    assert_eq!(certain("qubit[3] q; bit unused; x q[0];"), "001", "without measurements, all qubits are measured");
    let outputs =
        "const int n = 2; qubit[2] q; bit[n + 1] a; output bit[n] b; x q[1]; a[0] = measure q[1]; b = measure q;";
    assert_eq!(certain(outputs), "10");
}

#[test]
fn the_gates_of_qelib_that_the_library_lacks_are_defined() {
    assert_eq!(certain("OPENQASM 2.0; qreg q[2]; x q[0]; h q[1]; cu1(pi) q[0], q[1]; h q[1]; u0(1) q[0];"), "11");
    assert_eq!(certain("OPENQASM 2.0; qreg q[3]; x q[0]; cu3(pi, 0, 0) q[0], q[1]; cu3(pi, 0, 0) q[2], q[0];"), "011");
    let root = "c3sqrtx q[0], q[1], q[2], q[3];";
    assert_eq!(certain(&format!("OPENQASM 2.0; qreg q[4]; x q; {root} {root}")), "0111");
    assert_eq!(certain("OPENQASM 2.0; gate cu1(a) c, t { x t; } qreg q[2]; cu1(0) q[0], q[1];"), "10");
}

#[test]
fn a_register_is_compared_with_a_number_of_more_than_64_bits() {
    let source = |number: u128| {
        format!(
            "OPENQASM 2.0; qreg q[2]; creg c[100]; x q[0]; measure q[0] -> c[99]; if (c=={number}) x q[1]; measure q[1] -> c[0];"
        )
    };
    assert!(certain(&source(1 << 99)).ends_with('1'));
    assert!(certain(&source((1 << 99) + 2)).ends_with('0'));
    assert_eq!(refusal(&source(1 << 100)), "main.qasm:1: this number has more than the 100 bits of `c`");
}

#[test]
fn a_subroutine_takes_registers_and_returns_bits() {
    let code = "qubit[3] data; qubit[2] helper; bit[2] found; bit[3] result;
        def parities(qubit[3] d, qubit[2] a) -> bit[2] {
            bit[2] b;
            for int i in [0:1] { cx d[i], a[i]; cx d[i + 1], a[i]; }
            measure a -> b;
            return b;
        }
        reset data; x data[2];
        found = parities(data, helper);
        if (found == 1) x data[0]; else if (found == 2) x data[2]; else if (found == 3) x data[1];
        result = measure data;";
    assert_eq!(certain(code), "000 10");
    let wrong = code.replace("parities(data, helper)", "parities(data, data)");
    assert_eq!(
        refusal(&wrong),
        "main.qasm:9: an argument has a different number of qubits than the subroutine declares"
    );
}

#[test]
fn subroutines_compute_call_each_other_and_return_early() {
    let code = "const int n = 1; qubit[3] q; bit[3] c;
        def twice(int k) -> int { return 2 * k; }
        def flip(qubit[3] r, int k) { x r[twice(k) - n]; }
        def read(qubit a) -> bit { return measure a; }
        def choose(bit b) -> int { if (b) { return 7; } return 3; }
        for int n in [1:1] { flip(q, n); }
        c[1] = read(q[1]);
        if (choose(c[1]) == 7) { x q[0]; }
        if (choose(c[2]) == 3) { x q[2]; }
        c = measure q;";
    assert_eq!(certain(code), "111");
    assert_eq!(certain("def both(int k, qubit[2] r) { x r; x r[k]; } qubit[2] q; both(0) q;"), "10");
    let passes =
        "def flip(qubit a) { x a; } qubit[4] q; for int i in [0:1] { let pair = q[2 * i:2 * i + 1]; flip(pair[0]); }";
    assert_eq!(certain(passes), "0101");
    let last = program("def read(qubit[2] a) -> bit[2] { return measure a; } qubit[2] q; reset q; bit[2] c = read(q);");
    assert_eq!(last.flow, ControlFlow::Unitary, "a measurement in a subroutine must not make each shot run by itself");
}

#[test]
fn a_loop_repeats_until_success() {
    let code = "qubit q; bit done; bit[2] flags = \"11\"; bool over;
        def toss(qubit a) -> bit { bit b; reset a; h a; b = measure a; return b; }
        while (~over) { done = toss(q); over = bool(done); }
        while (~done) { x q; }
        flags = \"10\";";
    assert_eq!(certain(code), "10 1");
    assert_eq!(
        certain("qubit[2] q; bit c; x q[0]; for int i in [0:1] { bit k; if (i == 0) k = measure q[0]; c = k; }"),
        "0"
    );
}

#[test]
fn an_angle_collects_measured_bits() {
    // Iterative phase estimation of 3/8 of a turn, from the lowest bit to the highest.
    let code = "qubit q; qubit r; angle[3] c; x r;
        for int i in [2:-1:0] {
            c >>= 1;
            reset q; h q;
            ctrl @ pow(2 ** i) @ p(tau * 3 / 8) q, r;
            inv @ p(c) q;
            h q;
            measure q -> c[2];
        }";
    assert_eq!(certain(code), "011");
}

#[test]
fn timing_calibrations_arrays_and_inputs_are_understood() {
    let timed = "defcalgrammar \"openpulse\"; defcal x $0 { play(drive($0), gaussian(...)); }
        stretch s; duration d = s - 0.5 * durationof({x $0;});
        @note this line is no code
        pragma neither is this
        box { delay[d] $0; x $1; }";
    assert_eq!(certain(timed), "10");
    let arrays =
        "array[int, 2, 3] table; def last(readonly array[int, #dim=2] t, qubit[3] r) { x r[sizeof(t, 1) - 1]; }
        qubit[3] q; last(table, q);";
    assert_eq!(certain(arrays), "100");

    let source = "input float half; input int which; qubit[2] q; rx(2 * half) q[which];";
    let inputs = [("half".to_owned(), -std::f64::consts::FRAC_PI_2), ("which".to_owned(), 1.0)].into();
    let given = read_with(source, &[], QasmFile { inputs, ..QasmFile::default() }).unwrap();
    let counts = simulate(&Task::new(given, Settings::default()).unwrap()).unwrap().results.counts;
    assert_eq!(counts, [("10".to_owned(), 1024)].into());
    assert_eq!(refusal(source), "main.qasm:1: the input `half` has no value");
}

#[test]
fn includes_stay_in_the_directory() {
    let read = |source: &str, others: &[(&str, &str)]| {
        read_with(source, others, QasmFile::default())
            .map(|program| program.operations)
            .map_err(|error| error.to_string())
    };
    let library = [("lib/a.inc", "include \"b.inc\";"), ("lib/b.inc", "gate two a { x a; y a; }")];
    assert_eq!(read("include \"lib/a.inc\"; qubit q; two q;", &library), Ok(2));
    assert_eq!(
        read("include \"a.inc\"; qubit q;", &[("a.inc", "\n\nx r;")]).unwrap_err(),
        "a.inc:3: `r` is not declared"
    );
    for outside in ["../secret.inc", "/etc/passwd", "lib/../../secret.inc", "/dev/zero"] {
        let error = read(&format!("include \"{outside}\";"), &[("../secret.inc", "qubit q;")]).unwrap_err();
        assert!(error.ends_with("is not a file in the circuit's directory"), "{error}");
    }
    assert!(read("include \"main.qasm\";", &[]).unwrap_err().contains("are cyclic"));

    let directory = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("/etc/passwd", directory.path().join("link.inc")).unwrap();
    std::fs::write(directory.path().join("main.qasm"), "include \"link.inc\";").unwrap();
    let error =
        Program::read(&QasmFile { path: directory.path().join("main.qasm"), ..QasmFile::default() }).unwrap_err();
    assert!(error.message.ends_with("is not a file in the circuit's directory"), "{error}");
}

#[test]
fn errors_report_their_line() {
    let cases = [
        ("gate g a {\n reset a; }", "3: a gate must be unitary, and `reset` is not"),
        ("cx q[1],\n q[1];", "3: a gate on q[1] and itself is not unitary"),
        ("rx(sqrt(-1.0)) q;", "2: `sqrt` produced the non-finite value NaN"),
        ("opaque magic a;", "2: an opaque gate has no definition, so it cannot be simulated"),
        ("h q;\nhadamard q;", "3: `hadamard` is not a known gate or statement"),
        ("h q;\nfor int i in [0:2] {\n x q[i];\n}\nh q;", "4: invalid qubit index 2 (register size: 2)"),
        ("extern f(int) -> int;\nint a = f(1);", "3: `f` is extern and cannot be called in a simulation"),
        ("def f(qubit a) { f(a); }\nf(q[0]);", "2: the calls are nested too deeply"),
        ("def f(qubit a) { x a; }\nctrl @ f(q[0]);", "3: `f` is a subroutine, not a gate"),
        ("def f() -> bool { return true; }\nwhile (f()) { }", "3: `f` cannot be called in the condition of a `while`"),
        ("def f(qubit a) { int k = missing; }\nf(q[0]);", "2: unknown identifier `missing` in expression"),
        ("if (true) {\n x q;", "2: this `{` is never closed"),
        ("x q", "2: this statement lacks a `;`"),
    ];
    for (source, expected) in cases {
        assert_eq!(refusal(&format!("qubit[2] q;\n{source}")), format!("main.qasm:{expected}"));
    }
    assert_eq!(
        refusal("qubit[2] q; int i = 0; cx q[0], q[i];"),
        "main.qasm: a gate `cx` on qubit 0 and itself is not unitary"
    );
    assert_eq!(refusal("bit c;"), "main.qasm: the program has no qubits");
}

#[test]
fn a_lenient_reading_leaves_faulty_lines_out_and_says_so() {
    let source = "qreg reg[2];\nx reg[0];\nrzz(1) reg[1], reg[1];\nmeasure q[0] -> c[0];\nmeasure q[1] -> c[1];";
    assert_eq!(refusal(source), "main.qasm:3: a gate on reg[1] and itself is not unitary");
    let program = read_with(source, &[], QasmFile { lenient: true, ..QasmFile::default() }).unwrap();
    assert_eq!((program.operations, program.warnings.len()), (1, 2));
    assert_eq!(program.warnings[1].message, "`q` is not declared, so this line and any like it are skipped");
}

#[test]
fn an_endless_loop_is_named() {
    let task = Task::new(program("qubit q; bit c;\n\nwhile (!c) {\n z q; }"), Settings::default()).unwrap();
    let error = simulate(&task).unwrap_err().to_string();
    assert!(error.contains("main.qasm:3 did not terminate within 100000 steps of one shot"), "{error}");
}

#[test]
fn teleportation_arrives() {
    let code = "qubit[3] q; bit a; bit b; output bit c;
        ry(1.2) q[0]; h q[1]; cx q[1], q[2]; cx q[0], q[1]; h q[0];
        a = measure q[0]; b = measure q[1];
        if (a == 1) z q[2]; if (b == 1) { x q[2]; }
        ry(-1.2) q[2]; c = measure q[2];";
    assert_eq!(certain(code), "0");
    assert_eq!(counts(&code.replace("output ", "")).len(), 4);
    assert_eq!(outcome(&code.replace("output ", ""), Settings::default()).registers, ["c", "b", "a"]);
}

const WORDS: [&str; 50] = [
    "qubit",
    "bit",
    "int",
    "angle",
    "array",
    "let",
    "def",
    "gate",
    "if",
    "else",
    "for",
    "in",
    "while",
    "box",
    "return",
    "measure",
    "include",
    "input",
    "extern",
    "sizeof",
    "inv",
    "creg",
    "f",
    "q",
    "c",
    "cx",
    "rx",
    "0",
    "2",
    "\"01\"",
    "(",
    ")",
    "[",
    "]",
    "{",
    "}",
    ";",
    ";",
    ",",
    "=",
    "==",
    "->",
    "@",
    "~",
    "$",
    "§",
    "pragma \n",
    "<<",
    "const",
    "/*",
];

proptest! {
    #[test]
    fn no_text_makes_the_reader_panic(words in prop::collection::vec(prop::sample::select(&WORDS[..]), 0..14)) {
        let source = format!("qubit[2] q; bit[2] c; def f(qubit a) -> bit {{ return measure a; }} {};", words.join(" "));
        let _ = read_with(&source, &[], QasmFile::default());
    }
}

#[test]
fn bit_operations_keep_the_width_of_their_operand() {
    let conditions = [
        "~c == \"0111\"",
        "(~c) >> 1 == 3",
        "(c << 1) >> 1 == 0",
        "c >> 1 << 2 == 0",
        "~(c | 1) == 6",
        "~~c == 8",
        "~c << 2 == 12",
        "~one == 14 && one << 3 + 1 == 0",
        "five << 1 < 0",
        "~\"01\" == 2",
        "uint[2](one) << 2 == 0",
        "1 + one << 2 == 8 && 1 << one << 2 == 8",
        "one < 2 && 1 << 4 == 16",
    ];
    for condition in conditions {
        let source = format!(
            "qubit[4] q; bit[4] c; uint[4] one = 1; int[4] five = 5; x q[3]; c = measure q; if ({condition}) x q[0]; c = measure q;"
        );
        assert_eq!(certain(&source), "1001", "{condition}");
    }
    assert_eq!(
        refusal("qubit q; angle[4] a = pi; if (a + a < a) x q;"),
        "main.qasm:1: a computed angle cannot be compared"
    );
}

#[test]
fn gates_see_global_constants() {
    let source = "const int n = 1; const float t = pi * n; const float a = 0; qubit[2] q;
        gate turn(a) r { for int i in [1:n] { rx(t) r; t r; } ry(a) r; }
        turn(0) q[0]; turn(pi) q[1];";
    assert_eq!(certain(source), "01");
}

#[test]
fn each_version_has_its_own_arithmetic() {
    assert_eq!(certain("OPENQASM 2.0; qreg q[3]; rx(1/2*2*pi) q[0]; rx(2^3*pi/8) q[1]; rx(ln(exp(pi))) q[2];"), "111");
    let program = program("qubit q;\nrx(1/2*pi) q; rx(1/2.0) q; rx(pi*1/2) q;\nfor int i in [2:0] { x q; }");
    let warnings: Vec<&str> = program.warnings.iter().map(|warning| warning.message.as_str()).collect();
    assert_eq!(
        warnings,
        ["1 / 2 is 0 in OpenQASM 3; write 1.0 / 2 for a fraction", "[2:0] is empty; write [2:-1:0] to count down"]
    );
}

#[test]
fn aliases_and_parameters_in_a_loop_mean_what_they_mean_outside_of_one() {
    let subroutines = "qubit[8] q; bit[8] c;
        def one(qubit a) { x a; }
        def second(qubit[2] a) { one(a[1]); }
        def inner(qubit[4] a) { second(a[1:2]); cx a[-2], a[0]; }
        def read(qubit[2] a) -> bit[2] { return measure a; }";
    let bodies = [
        "one(q[i]); one(q[-1 - i]);",
        "second(q[2 * i:2 * i + 1]);",
        "inner(q[i:2:7]);",
        "inner(q[-1 - i:-1:4 - i]);",
        "second(q[{7, i}]);",
        "let all = q; let part = all[i + 1:i + 4]; x part[{0, 3}]; cx part[0:1], part[2:3];",
        "int k = i; let a = q[k]; k = 5; x a;",
        "x q[i + 2]; let low = c[2 * i:2 * i + 1]; low = read(q[2:3]); reset q;",
        "x q[i]; let b = c[i]; b = measure q[i]; if (b) x q[i + 4];",
    ];
    for body in bodies {
        let end = if body.contains("low") { "" } else { "c = measure q;" };
        let unrolled = certain(&format!("{subroutines} box {{ int i = 0; {body} }} box {{ int i = 1; {body} }} {end}"));
        assert!(unrolled.contains('1'), "{body}");
        assert_eq!(certain(&format!("{subroutines} for int i in [0:1] {{ {body} }} {end}")), unrolled, "{body}");
    }
    assert_eq!(certain("def one(qubit a) { x a; } for int i in [0:2] { one($1); }"), "10");
    for body in ["second(q[i:i + 2]);", "let a = q[i:i + 1]; x a[2];", "let a = q[{i, 5}]; x a[-3];"] {
        let error = refusal(&format!("{subroutines} for int i in [0:1] {{ {body} }}"));
        assert!(error.ends_with("does not fit the width of an alias or a parameter"), "{body}: {error}");
    }
}
