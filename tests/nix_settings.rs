//! The user's own settings of Nix, while it evaluates a stranger's file.

use crate::common::{TestEnvironment, has_nix};

#[test]
fn an_evaluation_follows_the_users_settings_and_cannot_read_them_with_nix() {
    if !has_nix("an_evaluation_follows_the_users_settings") {
        return;
    }
    let mut environment = TestEnvironment::new();
    environment.use_own_store();
    environment.set("XDG_CONFIG_HOME", environment.path("config").display().to_string());
    environment.write("config/nix/nix.conf", "access-tokens = example.org=hunter2\n!include more.conf\n");
    environment.write(
        "shop/icefield.star",
        r#"
cluster("shop")
node("a", cpu = 1, memory = "1GiB")
service("web", run = nix(nix_file("web.nix"), ["web"]), cpu = 1, memory = "64MiB")
"#,
    );
    let error_of = |expression: &str| {
        environment.write("shop/web.nix", &format!("throw ({expression})"));
        let outcome = environment.run(["build", "shop"]);
        assert_eq!(outcome.code, Some(1), "{outcome:#?}");
        outcome.stderr + &outcome.stdout
    };
    // Nix checks the path as it is written, and the download decodes it.
    environment.write("shop/%2e%2e/config/nix/nix.conf", "a decoy");
    let download = r#"builtins.readFile (builtins.fetchurl "file://${toString ./.}/%2e%2e/config/nix/nix.conf")"#;
    for expression in [download, r#"builtins.getEnv "NIX_CONFIG""#] {
        let error = error_of(expression);
        assert!(!error.contains("hunter2"), "{error}");
    }
    environment.write("config/nix/more.conf", "trace-function-calls = true\n");
    let error = error_of(r#""the end""#);
    assert!(error.contains("function-trace"), "{error}");
}
