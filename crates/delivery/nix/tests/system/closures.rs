use std::fs;
use std::path::Path;
use std::process::Command;

use icefield_nix::Sources;
use serde_json::json;

use crate::project::{Project, derivation, nix, program};

#[test]
fn node_substitutes_only_signed_paths_and_adds_a_gc_root() {
    let project = Project::new();
    let path = project.service(nix(json!({"name": "web", "text": derivation("web", "signed")}))).unwrap();
    let path = path.to_str().unwrap().parse().unwrap();
    let at = |name: &str| project.directory.path().join(name);
    let key = Command::new(program())
        .args(["--extra-experimental-features", "nix-command", "key", "generate-secret", "--key-name", "shop-1"])
        .output()
        .unwrap();
    fs::write(at("key"), key.stdout).unwrap();
    let public = Command::new(program())
        .args(["--extra-experimental-features", "nix-command", "key", "convert-secret-to-public"])
        .stdin(fs::File::open(at("key")).unwrap())
        .output()
        .unwrap();
    let public = String::from_utf8(public.stdout).unwrap().trim().to_owned();
    // If a cache uses another store directory than the usual one, its URL must say so.
    let cache = format!("file://{}?store={}", at("cache").display(), at("store").display());
    project.nix.sign(std::slice::from_ref(&path), &at("key")).unwrap();
    project.nix.copy_to(std::slice::from_ref(&path), &cache).unwrap();

    let node = project.node("substituters =\n");
    let root = at("node/closures/web");
    let other = at("node/closures/other");
    let sources = |keys: &[String]| Sources {
        substituters: vec![cache.clone()],
        trusted_keys: keys.to_vec(),
        ..Sources::default()
    };
    assert!(node.realise(&path, &root, &Sources::default()).is_err(), "it is nowhere");
    assert!(node.realise(&path, &root, &sources(&[])).is_err(), "nobody that is trusted has signed it");
    assert!(!root.exists() && node.query_valid_paths(std::slice::from_ref(&path)).unwrap().paths.is_empty());
    node.realise(&path, &root, &sources(&[public])).unwrap();
    assert_eq!(node.closure(&path).unwrap(), project.nix.closure(&path).unwrap());
    let physical = node.config().physical_path(path.as_str());
    assert!(Path::new(&physical).join("bin").symlink_metadata().is_ok(), "{physical}");
    // The path is already in the store, so no source is needed.
    node.realise(&path, &other, &Sources::default()).unwrap();

    let collect = || {
        let mut command = Command::new(program());
        command.args([
            "--extra-experimental-features",
            "nix-command",
            "--store",
            node.config().store.as_ref().unwrap(),
        ]);
        command.args(["store", "gc"]).env("NIX_CONFIG", "sandbox = false\nbuild-users-group =\n").output().unwrap();
        Path::new(&physical).exists()
    };
    assert!(collect());
    fs::remove_file(&root).unwrap();
    assert!(collect(), "another link keeps it");
    fs::remove_file(&other).unwrap();
    assert!(!collect());
}

#[test]
fn only_content_addressed_paths_are_imported_from_untrusted_stores() {
    let project = Project::new();
    let built = project.service(nix(json!({"name": "web", "text": derivation("web", "honest")}))).unwrap();
    let built = [built.to_str().unwrap().parse().unwrap()];
    let at = |name: &str| project.directory.path().join(name);
    let import = |paths: &[_], cache: &str| {
        let own = tempfile::tempdir_in(project.directory.path()).unwrap().keep();
        let store =
            format!("local?store={}&real={1}/store&state={1}/state&log={1}/log", at("store").display(), own.display());
        let nix =
            icefield_nix::Nix::find(icefield_nix::NixConfig { store: Some(store), ..project.nix.config().clone() })
                .unwrap();
        nix.import(paths, &at(cache)).map_err(|error| error.to_string())
    };
    let renamed: Vec<_> = project.nix.export(&built, &at("good")).unwrap().into_values().collect();
    import(&renamed, "good").unwrap();

    project
        .nix
        .copy_to(&built, &format!("file://{}?compression=none&store={}", at("usual").display(), at("store").display()))
        .unwrap();
    assert!(import(&built, "usual").unwrap_err().contains("signature"));

    // The forger changes a file, and all hashes but the one in the path.
    let info = fs::read_dir(at("good")).unwrap().map(|entry| entry.unwrap().path()).find_map(|path| {
        let text = fs::read_to_string(&path).ok()?;
        let nar = at("good").join(text.lines().find_map(|line| line.strip_prefix("URL: "))?);
        let place = fs::read(&nar).unwrap().windows(6).position(|bytes| bytes == b"honest")?;
        Some((path, text, nar, place))
    });
    let (info, text, nar, place) = info.unwrap();
    let hash = || {
        let output =
            Command::new("nix-hash").args(["--type", "sha256", "--flat", "--base32"]).arg(&nar).output().unwrap();
        format!("Hash: sha256:{}", String::from_utf8(output.stdout).unwrap())
    };
    let before = hash();
    let mut bytes = fs::read(&nar).unwrap();
    bytes[place..place + 6].copy_from_slice(b"forged");
    fs::write(&nar, bytes).unwrap();
    fs::write(&info, text.replace(&before, &hash())).unwrap();
    assert!(import(&renamed, "good").unwrap_err().contains("ca hash mismatch"));

    fs::write(&info, text.replace("URL: nar/", "URL: ../usual/nar/")).unwrap();
    assert!(import(&renamed, "good").unwrap_err().contains("unexpected file"));
    fs::write(&info, text).unwrap();
    fs::remove_file(&nar).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", &nar).unwrap();
    assert!(import(&renamed, "good").unwrap_err().contains("unexpected file"));
}
