//! Has the linker put the code of a waiting agent in one place, in optimised builds.
//!
//! That code is about 1 MiB of the program's 75 MiB. The kernel maps at least 64 KiB around each instruction that runs, so scattered, it
//! takes 10 MiB of an agent's resident memory. `agent-code.py` writes the list of its functions.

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
