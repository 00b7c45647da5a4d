//! Runs tests with the options of `cargo test`.

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

/// The name and the function of a test.
pub(crate) type Test = (&'static str, fn());

/// Lists the test functions of a module, with their names.
macro_rules! tests {
    ($($name:ident),+ $(,)?) => {
        pub(crate) const TESTS: &[crate::runner::Test] =
            &[$((concat!(module_path!(), "::", stringify!($name)), || crate::fixture::block_on($name()))),+];
    };
}
pub(crate) use tests;

/// Runs the tests that the arguments of `cargo test` select.
pub(crate) fn run(tests: &[Test]) -> ExitCode {
    /// The number of tests that run at once. It may exceed the number of CPUs, because tests mostly wait.
    const TEST_THREADS: usize = 4;
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(TEST_THREADS);
    let trial = |&(name, test): &Test| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    };
    let tests = tests.iter().map(trial).collect();
    libtest_mimic::run(&arguments, tests).exit_code()
}
