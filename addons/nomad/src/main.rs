//! The `icefield-nomad` binary.

fn main() -> std::process::ExitCode {
    icefield_nomad::main()
}
