//! `icefield lsp`, with Neovim as its client. The scenarios are in `client.lua`.

use std::process::{Command, Stdio};

use icefield_lab::require;

use crate::common::TestEnvironment;

fn run_in_neovim(scenario: &str) {
    require::program("nvim");
    let environment = TestEnvironment::new();
    environment.write("client.lua", include_str!("client.lua"));
    environment.write("icefield.star", "");
    environment.write("lib/sizes.star", "# Sizes.\nSMALL = \"1GiB\"\n");
    let output = Command::new("nvim")
        // The last command runs only if the script cannot be loaded.
        .args(["--headless", "--clean", "-n", "-c", "luafile client.lua", "-c", "cquit"])
        .env("HOME", environment.path(""))
        .env("SERVER", env!("CARGO_BIN_EXE_icefield"))
        .env("SCENARIO", scenario)
        .current_dir(environment.path(""))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn unsaved_buffers_get_diagnostics() {
    run_in_neovim("diagnostics");
}

#[test]
fn completion_hover_and_definitions_work() {
    run_in_neovim("queries");
}

#[test]
fn the_server_survives_hostile_buffers() {
    run_in_neovim("hostile");
}
