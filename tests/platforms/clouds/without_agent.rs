//! The files for Podman and for Windows, read by the real generator of quadlets and by the real PowerShell.

use std::fs;
use std::process::Command;

use icefield_lab::require;

use super::output;
use crate::common::{TestEnvironment, example};

#[path = "../../../crates/delivery/emit/tests/emit/common/unit_words.rs"]
mod unit_words;

const CONTAINER: &str = r##"
cluster("shop")
node("a", cpu = 1, memory = "1GiB")
service("db", user = "root", volumes = {"data": volume()}, env = {"TRICK": "it's \"$$5\" 100% \\ \n;", "KEY": secret("key")},
    run = container("docker.io/library/redis:7", ["a b", "$$HOME", "%h", "'", "#"], entrypoint = ["/bin/sh", "-c"],
        mounts = {"/data": "data"}, tmpfs = ["/scratch"]))
"##;

#[test]
fn podman_generates_the_declared_command() {
    let quadlet = require::program("quadlet");
    let environment = TestEnvironment::new();
    environment.write("icefield.star", CONTAINER);
    environment.ok(["compile", "--target", "systemd", "--out", "out"]);
    let units = environment.path("units");
    output(
        Command::new(quadlet)
            .arg("--no-kmsg-log")
            .arg(&units)
            .env("QUADLET_UNIT_DIRS", environment.path("out/nodes/a/containers/systemd")),
    );
    let unit = fs::read_to_string(units.join("icefield-db@0.service")).unwrap();
    assert!(units.join("multi-user.target.wants/icefield-db@0.service").exists());
    let argv = unit_words::split(unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap(), true);
    assert!(
        argv.ends_with(&["docker.io/library/redis:7", "a b", "$HOME", "%h", "'", "#"].map(String::from)),
        "{argv:?}"
    );
    for word in [
        "icefield-db-0",
        "--network=host",
        "--env=TRICK=it's \"$5\" 100% \\ \n;",
        "--env-file=/run/icefield/secrets/db.env",
        "--entrypoint=[\"/bin/sh\",\"-c\"]",
        "--volume=/var/lib/icefield/volumes/db-0/data:/data",
        "--tmpfs=/scratch",
    ] {
        assert!(argv.iter().any(|found| found == word), "{word} is not in {argv:?}");
    }
    assert!(unit.contains("\nMemoryMax=") && unit.contains("\nRestart=always"), "{unit}");
}

/// Stubs the Windows-only commands, prints each call, and runs the script.
const WINDOWS: &str = r#"
foreach ($name in 'New-NetFirewallHyperVRule', 'Remove-NetFirewallHyperVRule', 'New-ScheduledTaskAction', 'New-ScheduledTaskTrigger',
    'New-ScheduledTaskPrincipal', 'New-ScheduledTaskSettingsSet', 'Register-ScheduledTask', 'Start-ScheduledTask', 'Copy-Item') {
    Set-Item "function:global:$name" { Write-Host $MyInvocation.InvocationName ($args | ForEach-Object { $_ }) }
}
function global:wsl.exe {
    $global:LASTEXITCODE = 0
    if ($args[0] -eq '--list') { return $env:DISTRIBUTION }
    Write-Host wsl.exe ($args | ForEach-Object { $_ }) "[$env:WSLENV $env:ICEFIELD_JOIN_TOKEN]"
}
& ./out/desk/install.ps1 -Root token -Program token -Server https://s:7700 -TokenFile token
"#;

#[test]
fn the_script_imports_once_and_joins() {
    let pwsh = require::program("pwsh");
    let environment = TestEnvironment::new();
    environment.ok(["compile", example("windows").to_str().unwrap(), "--target", "wsl", "--out", "out"]);
    let windows = environment.write("windows.ps1", WINDOWS);
    let directory = environment.path("");
    environment.write("token", "secret\r\n");
    let run = |distribution: &str| {
        let mut command = Command::new(&pwsh);
        command.arg("-NonInteractive").arg(&windows).current_dir(&directory).env("DISTRIBUTION", distribution);
        command
            .env("DOTNET_SYSTEM_GLOBALIZATION_INVARIANT", "1")
            .envs(["HOME", "USERPROFILE", "LOCALAPPDATA"].map(|name| (name, &directory)));
        let output = command.output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let first = run("Ubuntu");
    for call in [
        "wsl.exe --import icefield ",
        "-LocalPorts 7701 7702 7705 8080 20000-31999 -RemoteAddresses LocalSubnet",
        "Start-ScheduledTask -TaskName Icefield icefield",
        "install --yes --name desk --server https://s:7700 --address 192.168.1.20 [ICEFIELD_JOIN_TOKEN secret]",
    ] {
        assert!(first.contains(call), "{call} is not in:\n{first}");
    }
    fs::copy(environment.path("out/desk/.wslconfig"), environment.path(".wslconfig")).unwrap();
    let second = run("icefield");
    assert!(!second.contains("--import") && second.contains("install --yes"), "{second}");
    environment.write(".wslconfig", "[wsl2]\nmemory=2GB\n");
    let refused = run("icefield");
    assert!(refused.contains("networkingMode=mirrored") && !refused.contains("wsl.exe"), "{refused}");
}
