//! Tests replicas that run as units of a real systemd.

pub(crate) mod programs;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use icefield_agent::{AgentConfig, NixConfig, SystemdConfig};
use icefield_lab::write_script;
use icefield_spec::{Bytes, Cpu, Millis, NixSource, Run, Unit};

use crate::fixture::Fixture;
use crate::systemd::Systemd;

const HASH: &str = "d8saylrbwdk1qrhr29965vdb9ahx5y0d";

/// Returns a stand-in for Nix that always succeeds.
fn nix(fixture: &Fixture) -> NixConfig {
    let path = fixture.path("nix");
    let script = "#!/bin/sh\ncase \"$*\" in *--version*) echo 'nix (Nix) 2.18.1' ;; esac\n";
    write_script(&path, script);
    write_script(&fixture.path("nix-store"), script);
    NixConfig { program: path.into(), store: Some(format!("local?store={}", fixture.path("store").display())) }
}

fn config(fixture: &Fixture, systemd: SystemdConfig) -> AgentConfig {
    AgentConfig { nix: nix(fixture), systemd: Some(systemd), ..fixture.config() }
}

async fn node() -> (Fixture, Systemd) {
    let systemd = Systemd::start();
    let mut fixture = Fixture::new().await;
    fixture.start_with(config(&fixture, systemd.config())).await;
    (fixture, systemd)
}

fn closures(path: &Path) -> BTreeMap<String, icefield_spec::StorePath> {
    BTreeMap::from([("x86_64-linux".to_owned(), path.to_str().unwrap().parse().unwrap())])
}

fn unit_of(run: Run) -> Unit {
    Unit { stop_grace: Millis::new(2_000), ..Unit::new(run, Cpu::from_millis(100), Bytes::new(64 << 20)) }
}

/// Returns a `nix(…)` service `web` whose program is `script`.
fn program(fixture: &Fixture, directory: &str, script: &str, command: &[&str]) -> Unit {
    let closure = fixture.path("store").join(format!("{HASH}-{directory}"));
    fs::create_dir_all(closure.join("bin")).unwrap();
    fs::create_dir_all(closure.join("lib/systemd/system")).unwrap();
    write_script(&closure.join("bin/web"), &format!("#!/bin/sh\n{script}\n"));
    // A unit in the closure is the tenant's, and must have no effect.
    let text = "[Service]\nExecStartPre=+/bin/false\n";
    fs::write(closure.join("lib/systemd/system/icefield-web@.service"), text).unwrap();
    let command = command.iter().map(|word| (*word).to_owned()).collect();
    unit_of(Run::Nix { package: NixSource::Reference("web".into()), command, closures: closures(&closure) })
}

fn log(fixture: &Fixture, replica: &str) -> String {
    fs::read_to_string(fixture.replica_path(replica, "log")).unwrap_or_default()
}

/// Makes the manager unreachable as long as this exists.
struct UnreachableManager(PathBuf);

impl UnreachableManager {
    fn of(systemd: &Systemd) -> Self {
        let socket = systemd.config().runtime_dir.unwrap().join("systemd/private");
        fs::rename(&socket, socket.with_extension("away")).unwrap();
        Self(socket)
    }
}

impl Drop for UnreachableManager {
    fn drop(&mut self) {
        let _ = fs::rename(self.0.with_extension("away"), &self.0);
    }
}
