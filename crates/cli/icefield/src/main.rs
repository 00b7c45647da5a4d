//! The `icefield` program. Its code is a library, which the add-ons use too.

use std::process::ExitCode;

/// The allocator. A leader of thousands of agents allocates and frees memory all the time; the system's allocator does twice
/// the work for that, and returns less memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    icefield::main()
}
