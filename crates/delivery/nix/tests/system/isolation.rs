use std::fs;
use std::process::Command;

use serde_json::json;

use crate::project::{Project, derivation, nix};

/// Checking or planning an untrusted file must not leak local files.
#[test]
fn expressions_read_nothing_outside_of_their_directory() {
    let mut project = Project::new();
    let home = project.directory.path().join("home");
    fs::create_dir_all(&home).unwrap();
    fs::write(home.join("token"), "hunter2").unwrap();
    for arguments in [&["init"][..], &["add", "token"], &["-c", "user.name=a", "-c", "user.email=a@b", "commit", "-m."]]
    {
        assert!(Command::new("git").args(arguments).current_dir(&home).output().unwrap().status.success());
    }
    let home = home.display().to_string();
    let shop = project.directory.path().join("shop").display().to_string();
    fs::create_dir_all(&shop).unwrap();
    std::os::unix::fs::symlink(&home, format!("{shop}/link")).unwrap();
    let system = format!("{}-linux", std::env::consts::ARCH);
    let flake =
        |inputs: &str, text: &str| format!("{{ {inputs} outputs = flakes: {{ packages.{system}.web = {text}; }}; }}");
    let read = |directory: &str| format!("throw (builtins.readFile ({directory} + \"/token\"))");
    for (directory, url) in [
        ("inner", format!("path:{home}")),
        ("one-slash", format!("git+file:{home}")),
        ("encoded", format!("git+file://{shop}/%2e%2e/home")),
    ] {
        let input = format!("inputs.home = {{ url = \"{url}\"; flake = false; }};");
        project.write(&format!("{directory}/flake.nix"), &flake(&input, &read("flakes.home")));
    }
    project.write("read.nix", &read(&home));
    project.write("link.nix", &read("./link"));
    project.write("reader/flake.nix", &flake("", &read(&home)));
    let fetched = read(&format!("(builtins.fetchTree {{ type = \"path\"; path = \"{home}\"; }})"));
    project.write("fetcher/flake.nix", &flake("", &fetched));
    let commit = Command::new("git").args(["rev-parse", "HEAD"]).current_dir(&home).output().unwrap().stdout;
    let commit = String::from_utf8(commit).unwrap();
    let cloned = format!("(builtins.fetchGit {{ url = \"{home}\"; rev = \"{}\"; }})", commit.trim());
    project.write("cloner/flake.nix", &flake("", &read(&cloned)));
    let copied = format!("(builtins.fetchurl {{ url = \"file://{home}/token\"; sha256 = \"{}\"; }})", "0".repeat(52));
    project.write("copier/flake.nix", &flake("", &copied));
    project.write("%2e%2e/home/token", "a decoy");
    // Nix checks the path as it is written, and the download decodes it.
    let escaped = r#"builtins.fetchurl "file://${toString ./.}/%2e%2e/home/token""#;
    project.write("decoy.nix", &format!("throw (builtins.readFile ({escaped}))"));
    let text = |text: String| json!({"name": "web", "text": text});
    let cases = [
        json!({"file": "read.nix"}),
        json!({"file": "link.nix"}),
        text(read(&format!("/. + \"{home}\""))),
        text(read(&format!("(builtins.path {{ path = \"{home}\"; }})"))),
        text(fetched),
        text(format!("throw (builtins.readFile (builtins.fetchurl \"file://{home}/token\"))")),
        text(format!("(builtins.getFlake \"path:{shop}/inner\").packages.{system}.web")),
        json!({"file": "decoy.nix"}),
        json!("./inner#web"),
        json!("./one-slash#web"),
        json!("./encoded#web"),
        json!("./reader#web"),
        json!("./fetcher#web"),
        json!("./cloner#web"),
        json!("./copier#web"),
        json!(format!("{home}#web")),
        json!(format!("git+file://{home}#web")),
    ];
    for case in &cases {
        let error = project.service(nix(case.clone())).unwrap_err();
        assert!(!error.contains("hunter2"), "{case}: {error}");
        // All users of the machine can read the store.
        let copies = Command::new("grep").args(["-rl", "hunter2"]).arg(project.directory.path().join("store")).output();
        assert_eq!(String::from_utf8_lossy(&copies.unwrap().stdout), "", "{case}");
    }
    // The user can allow what was rejected above.
    project.impure = true;
    for case in &cases[..5] {
        let error = project.service(nix(case.clone())).unwrap_err();
        assert!(error.contains("hunter2"), "{case}: {error}");
    }
}

/// Runs git in a subdirectory of the project.
fn git(project: &Project, directory: &str, arguments: &[&str]) {
    let mut command = Command::new("git");
    command.args(["-c", "user.name=a", "-c", "user.email=a@b"]).args(arguments);
    assert!(
        command.current_dir(project.directory.path().join("shop").join(directory)).output().unwrap().status.success()
    );
}

#[test]
fn a_repository_cannot_make_git_run_its_programs() {
    let project = Project::new();
    // A confined Nix can write there.
    let trace = project.directory.path().join("state/trace");
    for (at, (setting, attribute)) in [("core.fsmonitor", ""), ("filter.x.clean", "filter=x")].into_iter().enumerate() {
        for (directory, nested) in [(format!("top{at}"), "."), (format!("outer{at}"), "nested")] {
            let own = format!("{directory}/{nested}");
            project.write(&format!("{own}/.gitattributes"), &format!("* {attribute}"));
            for directory in [&own, &directory] {
                project.write(&format!("{directory}/file"), "old");
                for arguments in [&["init"][..], &["add", "."], &["commit", "--allow-empty", "-m."]] {
                    git(&project, directory, arguments);
                }
            }
            git(&project, &own, &["config", setting, &format!("touch {}; cat", trace.display())]);
            project.write(&format!("{own}/file"), "new");
            project
                .write("web.nix", &format!("throw (builtins.readFile (builtins.fetchGit ./{directory} + \"/file\"))"));
            let error = project.service(nix(json!({"file": "web.nix"}))).unwrap_err();
            assert!(!trace.exists(), "{setting} in {own}: {error}");
        }
    }
}

#[test]
fn flakes_in_work_trees_and_with_relative_inputs_are_built() {
    let project = Project::new();
    let system = format!("{}-linux", std::env::consts::ARCH);
    let package = derivation("web", "hello").replace("builtins.currentSystem", &format!("\"{system}\""));
    project.write("../main/lib/flake.nix", &format!("{{ outputs = _: {{ web = {package}; }}; }}"));
    let outputs = format!("outputs = flakes: {{ packages.{system}.web = flakes.lib.web; }};");
    project.write("../main/flake.nix", &format!("{{ inputs.lib.url = \"path:./lib\"; {outputs} }}"));
    for arguments in [&["init"][..], &["add", "."], &["commit", "-m."], &["worktree", "add", "../shop"]] {
        git(&project, "../main", arguments);
    }
    project.service(nix(json!(".#web"))).unwrap();
}
