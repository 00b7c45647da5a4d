use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use icefield_cache::{Nix, NixStore, StoreDir, StorePath};
use icefield_lab::{require, write_script};
use tempfile::TempDir;
use tokio::process::Command;

/// The real Nix, with a store of its own in which it builds.
pub(crate) struct RealNix {
    temp_dir: TempDir,
    /// The path that was built. It needs a path that needs another one.
    pub(crate) top: StorePath,
}

const EXPRESSION: &str = r#"
let
  make = name: script: derivation {
    inherit name; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" script ]; PATH = "/bin:/usr/bin";
  };
  a = make "a" "echo a > $out";
  b = make "b" "mkdir -p $out/bin; echo ${a} > $out/bin/b; chmod +x $out/bin/b; ln -s bin/b $out/link";
in make "top" "mkdir $out; echo ${b} > $out/x; i=0; while [ $i -lt 40000 ]; do echo line $i; i=$((i+1)); done > $out/large"
"#;

impl RealNix {
    /// Builds the paths.
    pub(crate) async fn find() -> Self {
        require::program("nix");
        let temp_dir = tempfile::tempdir().unwrap();
        for name in ["store", "home", "etc"] {
            std::fs::create_dir(temp_dir.path().join(name)).unwrap();
        }
        let mut nix = Self { temp_dir, top: "00000000000000000000000000000000-none".parse().unwrap() };
        let mut build = nix.command("nix-build");
        let built = build.args(["--no-out-link", "--expr", EXPRESSION]).output().await.unwrap();
        assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
        nix.top = nix.dir().path(String::from_utf8(built.stdout).unwrap().trim()).unwrap();
        nix
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join(name)
    }

    pub(crate) fn dir(&self) -> StoreDir {
        self.path("store").to_str().unwrap().parse().unwrap()
    }

    pub(crate) fn top(&self) -> String {
        self.dir().join(&self.top)
    }

    pub(crate) fn store(&self) -> Arc<NixStore> {
        // The library does not read the environment, so a script sets the variables for the real program.
        let script = self.path("nix");
        let set = |(name, value): (String, String)| format!("export {name}='{value}'\n");
        let text: String = self.environment().into_iter().map(set).collect();
        write_script(&script, &format!("#!/bin/sh\n{text}exec nix \"$@\"\n"));
        Arc::new(NixStore::new(Nix::new(&script, None), self.dir(), self.path("store")))
    }

    fn environment(&self) -> Vec<(String, String)> {
        let at = |name: &str| self.path(name).to_str().unwrap().to_owned();
        vec![
            ("NIX_STORE_DIR".into(), at("store")),
            ("NIX_STATE_DIR".into(), at("var")),
            ("NIX_LOG_DIR".into(), at("log")),
            ("NIX_CONF_DIR".into(), at("etc")),
            ("HOME".into(), at("home")),
            (
                "NIX_CONFIG".into(),
                "sandbox = false\nbuild-users-group =\nsubstituters =\nexperimental-features = nix-command".into(),
            ),
        ]
    }

    /// Returns a command with the environment of this Nix.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.envs(self.environment()).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs `nix copy`. Returns whether it succeeded, and its error output.
    pub(crate) async fn copy(&self, arguments: &[&str]) -> (bool, String) {
        let output = self.command("nix").arg("copy").args(arguments).arg(self.top()).output().await.unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Returns the URL of another store for the same paths, which is empty at first.
    pub(crate) fn other(&self, name: &str) -> String {
        let at = |part: &str| self.path(&format!("{name}-{part}")).display().to_string();
        format!("local?real={}&state={}&log={}", at("store"), at("var"), at("log"))
    }

    /// Returns the place of a path in that store.
    pub(crate) fn in_other(&self, name: &str, path: &Path) -> PathBuf {
        self.path(&format!("{name}-store")).join(path)
    }
}
