//! Has the linker put the code of a waiting agent in one place, in optimised builds.
//!
//! A waiting agent runs about 1 MiB of the program's 75 MiB of code. The kernel maps at least 64 KiB around each instruction that runs. So
//! if those functions are scattered, they take 10 MiB of resident memory. `agent-code.py` writes their list.

use std::env;

fn main() {
    let variable = |name: &str| env::var(name).unwrap_or_default();
    // The default linkers (lld and GNU ld) read such scripts, but mold and gold refuse them.
    let has_other_linker = env::var_os("RUSTC_LINKER").is_some()
        || ["linker", "fuse-ld", "ld-path"].iter().any(|flag| variable("CARGO_ENCODED_RUSTFLAGS").contains(flag));
    if variable("PROFILE") == "release" && !has_other_linker {
        println!("cargo::rustc-link-arg-bins=-T{}/agent-code.ld", variable("CARGO_MANIFEST_DIR"));
    }
    println!("cargo::rerun-if-changed=agent-code.ld");
}
