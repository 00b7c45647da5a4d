//! Links debug builds at a fixed address.
//!
//! An unoptimised position-independent executable has about 800,000 relocations. The loader applies them whenever a command, worker or
//! shim starts, which dominates the cost of the short ones. Release builds stay position-independent, for ASLR.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_debug = std::env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    let is_glibc = std::env::var("TARGET").is_ok_and(|target| target.ends_with("-linux-gnu"));
    let is_static = std::env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.contains("crt-static"));
    if is_debug && is_glibc && !is_static {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
