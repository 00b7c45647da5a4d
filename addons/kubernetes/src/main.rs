//! The `icefield-kubernetes` binary.

fn main() -> std::process::ExitCode {
    icefield_kubernetes::main()
}
