use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use icefield_nix::NixConfig;
use icefield_spec::{Bytes, Closures, Container, Cpu, Image, NixSource, Package};

use super::*;

const CLOSURE: &str = "/nix/store/d8saylrbwdk1qrhr29965vdb9ahx5y0d-icefield-web";

/// Returns a machine whose data and whose Nix store are below `root`, and whose programs are in `/bin`.
fn host(root: &Path) -> DriverHost {
    let environment = BTreeMap::from([("PATH".to_owned(), "/bin".to_owned())]);
    let nix = NixConfig { program: "sh".into(), store: Some(root.to_str().unwrap().to_owned()) };
    DriverHost::new(DataDir::new(root), environment, nix, &GuestConfig::default())
}

fn build_spec(host: DriverHost, run: Run, system: &str) -> Result<ProgramSpec, StartError> {
    let unit = Unit::new(run, Cpu::from_millis(100), Bytes::new(1 << 20));
    let incarnation = Incarnation {
        revision: unit.revision(),
        address: "127.0.0.1".into(),
        ip: None,
        ports: BTreeMap::new(),
        volumes: BTreeMap::new(),
        restart: 0,
        held: false,
    };
    let launch = Launch {
        cluster: &"test".parse().unwrap(),
        id: &"web/0".parse().unwrap(),
        run: 1,
        incarnation: &incarnation,
        unit: &unit,
        system,
        variables: &BTreeMap::from([("PORT_HTTP".to_owned(), "8080".to_owned())]),
        account: None,
        dirs: &ReplicaDir::new("/r"),
        volumes: &unit.volume_paths("/v").into_iter().map(|(key, path)| (key, path.into())).collect(),
        files: Path::new("/f"),
        network: None,
        endpoints: Path::new("/e"),
    };
    let drivers = Drivers::new(host);
    Ok(drivers.of(&unit)?.build_spec(&drivers.host, &launch)?.program)
}

fn words(command: &[&str]) -> Vec<String> {
    command.iter().map(|word| (*word).to_owned()).collect()
}

fn exec(command: &[&str]) -> Result<ProgramSpec, StartError> {
    build_spec(host(Path::new("/nowhere")), Run::Exec { command: words(command) }, "x86_64-linux")
}

fn write_program(file: &Path) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, "#!/bin/sh\n").unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_command_is_expanded_and_found() {
    let spec = exec(&["sh", "-c", "echo ${PORT_HTTP} $$x"]).unwrap();
    assert_eq!(spec.program, Path::new("/bin/sh"));
    assert_eq!(spec.arguments, ["sh", "-c", "echo 8080 $x"]);
    assert_eq!(spec.directory, Path::new("/r/work"));
    let environment: Vec<&str> = spec.environment.keys().map(String::as_str).collect();
    assert_eq!(environment, ["PATH", "PORT_HTTP"]);
}

#[test]
fn start_errors_name_the_cause() {
    assert_eq!(
        exec(&["python4"]).unwrap_err(),
        StartError::unexecutable("python4: executable not found in PATH (/bin)")
    );
    assert_eq!(exec(&["sh", "$NOPE"]).unwrap_err(), StartError::permanent("invalid command: unknown variable $NOPE"));
    let mut bare = host(Path::new("/nowhere"));
    bare.tool_path = "/nowhere".into();
    let container = Run::Container(Box::new(Container::new(Image::Registry("nginx".into()))));
    let refused = build_spec(bare, container, "x86_64-linux").unwrap_err();
    assert!(!refused.retry && refused.message.contains("needs Podman (Debian: apt install"), "{refused:?}");
}

#[test]
fn a_program_comes_from_its_closure_first() {
    let root = tempfile::tempdir().unwrap();
    let at = |name: &str| root.path().join(&CLOSURE[1..]).join(name);
    write_program(&at("bin/sh"));
    write_program(&at("share/tool"));
    let build_spec = |command: &[&str], system| {
        let closures = Closures::from([("x86_64-linux".to_owned(), CLOSURE.parse().unwrap())]);
        let run = Run::Nix { package: NixSource::Reference("web".into()), command: words(command), closures };
        build_spec(host(root.path()), run, system)
    };
    let built = build_spec(&["sh", "$PORT_HTTP"], "x86_64-linux").unwrap();
    assert_eq!((built.program, built.arguments), (at("bin/sh"), words(&["sh", "8080"])));
    assert_eq!(built.environment["PATH"], format!("{}:/bin", at("bin").display()));
    assert_eq!(build_spec(&["share/tool"], "x86_64-linux").unwrap().program, at("share/tool"));
    assert_eq!(build_spec(&["ls"], "x86_64-linux").unwrap().program, Path::new("/bin/ls"));
    let missing = build_spec(&["web"], "x86_64-linux").unwrap_err();
    assert!(missing.retry && missing.message.contains("executable not found"), "{missing:?}");
    let other = build_spec(&["sh"], "aarch64-linux").unwrap_err();
    assert_eq!(other.message, "the service was not built for aarch64-linux; `icefield apply FILE` builds it");
}

#[test]
fn a_program_comes_from_its_package_first() {
    let root = tempfile::tempdir().unwrap();
    let name = "0123456789abcdfghijklmnpqrsvwxyz-0123456789abcdfghijk";
    let directory = DataDir::new(root.path()).packages().path(name);
    write_program(&directory.join("bin/sh"));
    write_program(&directory.join("tool"));
    let build_spec = |program: &str| {
        let package = Package::Stored { path: format!("{}/{name}", StorePath::PACKAGE_STORE_DIR).parse().unwrap() };
        build_spec(host(root.path()), Run::Package { package, command: words(&[program]) }, "x86_64-linux")
    };
    for (program, file) in
        [("sh", directory.join("bin/sh")), ("tool", directory.join("tool")), ("ls", "/bin/ls".into())]
    {
        assert_eq!(build_spec(program).unwrap().program, file);
    }
    let own = build_spec("./tool").unwrap();
    assert_eq!((own.program, &own.directory), (directory.join("./tool"), &directory));
    assert!(build_spec("./missing").is_err());
}
