//! The `icefield-nomad` program.

fn main() -> std::process::ExitCode {
    icefield_nomad::main()
}
