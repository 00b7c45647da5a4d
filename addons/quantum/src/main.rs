//! The `icefield-quantum` binary.

use std::process::ExitCode;

/// The allocator with which the memory estimates of runs were measured.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    icefield_quantum::main()
}
