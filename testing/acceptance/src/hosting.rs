use std::fs;
use std::process::Command;

use icefield_lab::{Pebble, TestImage, require};

use crate::{Machine, Network};

/// A rented machine, and a developer's computer with the CA and the registry.
pub struct Hosting {
    _pebble: Pebble,
    /// The server and only node, with Debian 13.
    pub vps: Machine,
    /// The developer's computer, which is logged in.
    pub laptop: Machine,
}

impl Hosting {
    /// Installs the machine for `NAME.apps.test` of these applications. `copy_program` puts `icefield` on the laptop.
    pub fn install(applications: &[&str], copy_program: impl FnOnce(&Machine)) -> Self {
        require::programs(&["git", "curl"]);
        let network = Network::new();
        let mut laptop = Machine::workstation(&network, "laptop");
        let mut vps = Machine::new(&network, "vps");
        vps.grow_disk(30);
        laptop.share_internet(&vps);
        let pebble = Pebble::start_in(laptop.network_namespace(), laptop.address(), vps.address());
        let hosts: String = applications.iter().map(|name| format!(" {name}.apps.test")).collect();
        for (machine, root) in [(&vps, pebble.api_root()), (&laptop, pebble.root())] {
            let shell = machine.shell();
            shell.run(&format!("echo {} git.apps.test{hosts} >>/etc/hosts; mkdir -p /etc/ssl/certs", vps.address()));
            fs::write(shell.host_path("/etc/ssl/certs/ca-certificates.crt"), fs::read(root).unwrap()).unwrap();
        }
        laptop.serve_registry("library/busybox:1", &TestImage::busybox());
        laptop.serve_base_images();
        vps.use_registry(laptop.address());
        copy_program(&laptop);
        laptop.shell().run(&format!(
            "git config --global user.name Alice; git config --global user.email alice@apps.test
            ICEFIELD_ACME_DIRECTORY={} icefield install --on ssh://root@{} --new-cluster --domain apps.test --email a@apps.test --yes",
            pebble.directory(),
            vps.address()
        ));
        vps.shell().run("! command -v node go nginx pip");
        Self { _pebble: pebble, vps, laptop }
    }

    /// Runs a generator on the host, which has the internet. It must make the directory `name`, which the developer gets.
    pub fn generate(&self, name: &str, script: &str) {
        let directory = tempfile::tempdir().unwrap();
        let script = format!(r#"{script}; rm -rf {name}/node_modules {name}/.git; cp -r {name} "$0""#);
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).arg(self.laptop.shell().host_path("/root")).current_dir(directory.path());
        let output = shell.env("CI", "true").output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Writes a file below the developer's home.
    pub fn write(&self, path: &str, text: &str) {
        let path = self.laptop.shell().host_path(&format!("/root/{path}"));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Commits and pushes the directory `name`, and returns git's output.
    pub fn push(&self, name: &str) -> String {
        let said = self.run(&format!(
            "cd {name}; git init -qb main; git add .; git commit -qm Next; git push ssh://git@git.apps.test:7722/{name} main 2>&1"
        ));
        assert!(said.contains(&format!(" https://{name}.apps.test/")), "{said}");
        said
    }

    /// Runs a script on the laptop.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.laptop.shell().run(script)
    }

    /// Asserts that `https://NAME.apps.test/PATH` has `part` in its head or body, and returns both.
    #[track_caller]
    pub fn expect(&self, name: &str, path: &str, part: &str) -> String {
        let response = self.run(&format!("curl -sS --include https://{name}.apps.test{path}"));
        assert!(response.contains(part), "{name}{path} lacks {part:?}: {response}");
        response
    }
}
