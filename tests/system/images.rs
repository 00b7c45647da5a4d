//! Images of NixOS, by the real Nix and a stand-in for nixpkgs, and the packages of `./dist`.

use std::env::consts::ARCH;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_lab::require;
use serde_json::{Value, json};

use crate::common::{TestEnvironment, example};

/// Writes a stub for the binary, which is too large to copy many times.
fn program(environment: &TestEnvironment) -> PathBuf {
    let path = environment.write("program", &format!("#!/bin/sh\nexec {} \"$@\"\n", env!("CARGO_BIN_EXE_icefield")));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

#[test]
fn a_pool_of_any_size_has_one_image() {
    require::program("nix");
    let mut environment = TestEnvironment::new();
    environment.use_own_store();
    environment.write("fleet/nixos.nix", icefield_lab::NIXOS);
    environment.write(
        "fleet/icefield.star",
        r#"
cluster("shop")
base("std", nixpkgs = "./nixos.nix", packages = ["htop"])
pool("web", count = var("count", default = 5000), base = "std", cpu = 1, memory = "1GiB")
"#,
    );
    let program = program(&environment);
    let build = |more: &[&str]| {
        environment.json(
            [&["machine", "image", "build", "web", "fleet", "--json", "--impure", "--program", "program"], more]
                .concat(),
        )
    };
    let read = |image: &Value, file: &str| {
        fs::read_to_string(Path::new(image["directory"].as_str().unwrap()).join(file)).unwrap()
    };

    let image = build(&[]);
    assert_eq!((&image["origin"], &image["files"]), (&json!("built"), &json!(["disk.qcow2"])));
    assert!(image["name"].as_str().unwrap().ends_with("-image-web-qcow2"), "{image}");
    let disk: Value = serde_json::from_str(&read(&image, "disk.qcow2")).unwrap();
    assert_eq!(
        (&disk["variant"], &disk["settings"]["environment"]["systemPackages"]),
        (&json!("icefield-qcow2"), &json!(["htop"]))
    );
    // Without a data source, cloud-init would hold up the agent for minutes.
    assert_eq!(disk["units"]["cloud-init"]["unitConfig"]["ConditionCredential"], "!icefield.seed");
    let again = build(&["-D", "count=7"]);
    assert_eq!((&again["origin"], &again["name"]), (&json!("unchanged"), &image["name"]));
    fs::write(&program, "#!/bin/sh\n").unwrap();
    assert_eq!(build(&[])["origin"], "built");

    assert!(read(&build(&["--format", "google"]), "disk.tar.gz").contains("google-compute"));
    let netboot = build(&["--format", "netboot"]);
    assert_eq!(read(&netboot, "initrd"), "the whole system");
    assert!(read(&netboot, "cmdline").ends_with("/init console=ttyS0 net.ifnames=0"), "seeds name eth0 and eth1");
}

#[test]
fn the_packages_install_the_program() {
    require::programs(&["nix", "dpkg-deb", "curl"]);
    let environment = TestEnvironment::new();
    for addon in ["kubernetes", "nomad", "quantum"] {
        icefield_lab::write_script(&environment.path(&format!("icefield-{addon}")), "#!/bin/sh\n");
    }
    let mut dist = Command::new(example("../dist"));
    let made =
        dist.arg("--program").arg(program(&environment)).arg("--out").arg(environment.path("out")).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    let script = r#"
        sha256sum --quiet -c SHA256SUMS
        dpkg-deb -x *.deb deb
        deb/usr/bin/icefield --version
        tar -xf *.nix.tar.gz
        nix-env --store "local?store=$PWD/store&state=$PWD/state&log=$PWD/log" -p profile -if icefield
        profile/bin/icefield --version
        for addon in kubernetes nomad quantum; do
            deb/usr/bin/icefield-$addon
            profile/bin/icefield-$addon
            grep -q icefield-$addon SHA256SUMS
        done
        chmod -R u+w store
        export ICEFIELD_RELEASE_URL=file://$PWD
        ICEFIELD_INSTALL_DIR=$PWD/bin sh install.sh nomad nomad >&2
        bin/icefield --version
        bin/icefield-nomad
        ICEFIELD_INSTALL_DIR=$PWD sh install.sh 2>&1 | grep -q 'icefield is a directory'
        for addon in icefield-nomad-*; do echo damaged >>$addon; done
        ICEFIELD_INSTALL_DIR=$PWD/empty sh install.sh nomad 2>&1 | grep -q 'does not match SHA256SUMS'
        rmdir empty
        # A Mac gets the client, and no add-ons.
        mkdir mac
        printf '#!/bin/sh\nif [ "$1" = -s ]; then echo Darwin; else echo arm64; fi\n' >mac/uname
        chmod +x mac/uname
        client=icefield-$(bin/icefield --version | cut -d ' ' -f 2)-aarch64-darwin
        echo client >"$client"
        sha256sum "$client" >>SHA256SUMS
        export PATH=$PWD/mac:$PATH ICEFIELD_INSTALL_DIR=$PWD/mac
        sh install.sh nomad 2>&1 | grep -q 'only for Linux'
        sh install.sh >&2
        cmp "$client" mac/icefield"#;
    let mut shell = Command::new("sh");
    shell
        .env("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstitute = false\n")
        .env("HOME", environment.path(""));
    let output = shell.args(["-ec", script]).current_dir(environment.path("out")).output().unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let line = format!("icefield {version} (cluster version {})\n", icefield_api::ClusterVersion::SUPPORTED);
    assert_eq!(String::from_utf8_lossy(&output.stdout), line.repeat(3), "{output:?}");
    assert!(output.status.success(), "{output:?}");
    let bill: Value = serde_json::from_slice(
        &fs::read(environment.path(&format!("out/icefield-{version}-{ARCH}-linux.cdx.json"))).unwrap(),
    )
    .unwrap();
    let has = |name: &str| bill["components"].as_array().unwrap().iter().any(|one| one["name"] == name);
    assert!(has("rustls") && !has("proptest"), "it lists what is in the program, and not what tests it");
    assert!(has("kube") && has("prism-q"), "it lists the libraries of the add-ons");
}
