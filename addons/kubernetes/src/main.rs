//! The `icefield-kubernetes` program.

fn main() -> std::process::ExitCode {
    icefield_kubernetes::main()
}
