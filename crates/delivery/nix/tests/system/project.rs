use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use icefield_lab::{require, write_script};
use icefield_nix::{Build, BuildCache, Builder, Nix, NixConfig, Scope, substitute_outputs, targets};
use icefield_spec::Spec;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A project directory with its own store.
pub(crate) struct Project {
    pub(crate) directory: TempDir,
    pub(crate) nix: Nix,
    pub(crate) nixpkgs: String,
    pub(crate) impure: bool,
}

pub(crate) fn program() -> OsString {
    std::env::var_os("ICEFIELD_TEST_NIX").unwrap_or_else(|| "nix".into())
}

/// Returns a derivation that makes a program called `name`, which prints `text`.
pub(crate) fn derivation(name: &str, text: &str) -> String {
    format!(
        r#"derivation {{
  name = "{name}";
  system = builtins.currentSystem;
  builder = "/bin/sh";
  args = [ "-c" "PATH=/bin:/usr/bin; mkdir -p $out/bin; (echo '#!/bin/sh'; echo 'echo {text}') >$out/bin/{name}; chmod +x $out/bin/{name}" ];
}}"#
    )
}

impl Project {
    /// Creates an empty project.
    pub(crate) fn new() -> Self {
        require::program("nix");
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("shop")).unwrap();
        let at = |name: &str| directory.path().join(name).display().to_string();
        let store = format!("local?store={}&state={}&log={}", at("store"), at("state"), at("log"));
        let nix =
            Nix::find(NixConfig { program: wrapper(directory.path(), "substitute = false\n"), store: Some(store) })
                .unwrap();
        Self { directory, nix, nixpkgs: "./nixpkgs".into(), impure: false }
    }

    /// Returns a Nix whose store imitates that of another machine with the same store directory.
    pub(crate) fn node(&self, settings: &str) -> Nix {
        let at = |name: &str| self.directory.path().join(name).display().to_string();
        let store = at("store");
        let real = at("node/store");
        let state = at("node/state");
        let store = format!("local?store={store}&real={real}&state={state}&log={}", at("node/log"));
        let program = wrapper(&self.directory.path().join("node"), settings);
        Nix::find(NixConfig { program, store: Some(store) }).unwrap()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.directory.path().join("shop").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    pub(crate) fn cache(&self) -> BuildCache {
        BuildCache::new(self.directory.path().join("memo"))
    }

    pub(crate) fn build(&self, spec: &mut Spec) -> Result<Build, String> {
        let stop = AtomicBool::new(false);
        let cache = self.cache();
        let scope = Scope {
            reserved: Vec::new(),
            directory: self.directory.path().join("shop"),
            nixpkgs: Some(self.nixpkgs.clone()),
            lock: Default::default(),
            program: Some("/bin/true".into()),
            search_path: None,
            bases: true,
            impure: self.impure,
            sandboxed: false,
        };
        let wanted = targets(spec, &scope, &self.nix).map_err(|error| error.to_string())?;
        let builder = Builder {
            evaluate_only: false,
            nix: &self.nix,
            cache: &cache,
            jobs: 4,
            timeout: Duration::from_secs(120),
            builders: Vec::new(),
            stop: &stop,
        };
        let build = builder.build(&wanted.targets, &|_, _| {}).map_err(|error| error.to_string())?;
        substitute_outputs(spec, &build.built);
        Ok(build)
    }

    /// Builds a single service. Returns its path in the store, or the error.
    pub(crate) fn service(&self, run: Value) -> Result<PathBuf, String> {
        let mut spec = spec(&json!({ "web": run }), &json!({}));
        let build = self.build(&mut spec)?;
        if let Some(error) = build.failed.first() {
            return Err(error.to_string());
        }
        let closures = spec.services["web"].unit.run.closures().unwrap();
        assert_eq!(closures.len(), 1);
        Ok(closures.values().next().unwrap().as_str().into())
    }
}

/// Creates a `nix` program that needs no build users, no sandbox and no network.
fn wrapper(directory: &Path, settings: &str) -> OsString {
    fs::create_dir_all(directory).unwrap();
    let config = format!("sandbox = false\nbuild-users-group =\n{settings}");
    let nix = PathBuf::from(program());
    for (name, real) in [("nix-store", nix.with_file_name("nix-store")), ("nix", nix)] {
        write_script(
            &directory.join(name),
            &format!("#!/bin/sh\nNIX_CONFIG='{config}' exec {} \"$@\"\n", real.display()),
        );
    }
    directory.join("nix").into()
}

pub(crate) fn spec(services: &Value, bases: &Value) -> Spec {
    let mut all = json!({});
    for (name, run) in services.as_object().unwrap() {
        all[name] = json!({"replicas": 1, "unit": {"run": run, "cpu": "1m", "memory": "1MiB"}});
    }
    let base = bases.as_object().unwrap().keys().next();
    let machine =
        json!({"cpu": "1", "memory": "1GiB", "base": base, "system": format!("{}-linux", std::env::consts::ARCH)});
    let text = json!({
        "schema": 1, "cluster": "shop", "bases": bases, "services": all,
        "pools": {"workers": {"count": 1000, "machine": machine}}
    });
    Spec::from_json(&text.to_string()).unwrap_or_else(|problems| panic!("{problems:?}"))
}

pub(crate) fn nix(package: Value) -> Value {
    json!({"kind": "nix", "package": package, "command": ["web", "--all"]})
}

pub(crate) fn output_of(path: &Path) -> String {
    String::from_utf8(Command::new(path.join("bin/web")).output().unwrap().stdout).unwrap()
}
