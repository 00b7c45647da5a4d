//! The real AWS, Google Cloud and Azure providers, which conda-forge installs next to `terraform`.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use icefield_lab::require;
use serde_json::Value;

use super::output;
use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{TestEnvironment, example};

/// Configures Terraform to load providers from the directory next to it, and returns the path of that config.
fn use_local_providers(environment: &mut TestEnvironment, terraform: &Path) -> String {
    let plugins = terraform.parent().unwrap().with_file_name("plugins");
    let settings = format!("provider_installation {{\n  filesystem_mirror {{ path = {plugins:?} }}\n}}\n");
    let path = environment.write("terraformrc", &settings).display().to_string();
    environment.set("TF_CLI_CONFIG_FILE", &path);
    environment.set("ICEFIELD_TERRAFORM", terraform.to_str().unwrap());
    path
}

#[test]
fn the_examples_are_valid() {
    let terraform = require::program("terraform");
    let mut environment = TestEnvironment::new();
    let settings = use_local_providers(&mut environment, &terraform);
    // The providers for Hetzner and Proxmox are in no registry that the tests can reach.
    let clouds = fs::read_to_string(example("clouds/icefield.star")).unwrap();
    let parts = clouds.split("\n# ").filter(|part| !part.starts_with("Hetzner") && !part.starts_with("Proxmox"));
    let clouds = environment.write("clouds.star", &parts.collect::<Vec<_>>().join("\n# "));
    for (name, file, states) in [
        ("aws", example("aws"), &["main", "web-501"][..]),
        ("clouds", clouds, &["main"]),
        ("pretend", example("pretend-cloud"), &["main"]),
    ] {
        let count = if name == "aws" { "-Dcount=501" } else { "--allow-unplaced" };
        environment.ok(["compile", file.to_str().unwrap(), count, "--target", "terraform", "--out", name]);
        for (state, subcommand) in states.iter().flat_map(|state| [(state, "init"), (state, "validate")]) {
            let mut command = Command::new(&terraform);
            command.args([subcommand, "-no-color"]).current_dir(environment.path(name).join(state));
            output(command.env("TF_CLI_CONFIG_FILE", &settings).env("CHECKPOINT_DISABLE", "1"));
        }
    }
}

/// Runs the real provider against Moto, which mocks the AWS API and boots nothing.
#[test]
fn instances_get_their_seeds_and_another_type_replaces_them() {
    let terraform = require::program("terraform");
    let moto_server = require::program("moto_server");
    let mut cluster = LocalCluster::start();
    use_local_providers(&mut cluster.environment, &terraform);
    let address = icefield_lab::reserve_port().unwrap();
    let mut moto = Command::new("setpriv");
    moto.args(["--pdeathsig", "KILL"]).arg(moto_server).args(["-H", "127.0.0.1", "-p", &address.port().to_string()]);
    let mut moto =
        moto.env("MOTO_EC2_LOAD_DEFAULT_AMIS", "false").stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_for("Moto to listen", || TcpStream::connect(address).is_ok());
    for (name, value) in [
        ("AWS_ENDPOINT_URL", &*format!("http://{address}")),
        ("AWS_ACCESS_KEY_ID", "a"),
        ("AWS_SECRET_ACCESS_KEY", "b"),
    ] {
        cluster.environment.set(name, value);
    }
    let environment = &cluster.environment;
    let file = r#"
cluster("shop")
provider("aws", {"region": "eu-central-1"})
disk = terraform("aws_ebs_snapshot", "a", {"volume_id": terraform("aws_ebs_volume", "a", {"availability_zone": "eu-central-1a", "size": 8}).id})
image = terraform("aws_ami", "web", {"name": "shop-web", "root_device_name": "/dev/sda1", "ebs_block_device": {"device_name": "/dev/sda1", "snapshot_id": disk.id},
    "lifecycle": {"ignore_changes": "all"}})
pool("web", count = var("count", default = 2), machine = aws(type = var("type", default = "m7i.large"), image = image.id))
"#;
    environment.write("icefield.star", file);
    let made = environment.run(["machine", "apply", "--yes", "--timeout=1s"]);
    assert!(
        made.code == Some(4) && made.stderr.contains("billed but did not join within 1s: web-1, web-2"),
        "{made:#?}"
    );
    let state =
        fs::read_to_string(environment.path("home/infrastructure/shop/terraform/main/terraform.tfstate")).unwrap();
    let state: Value = serde_json::from_str(&state).unwrap();
    let instances = state["resources"].as_array().unwrap().iter().find(|one| one["type"] == "aws_instance").unwrap();
    let second = &instances["instances"][1]["attributes"];
    assert!(
        second["tags"]["Name"] == "web-2" && second["user_data"].as_str().unwrap().contains("\"hostname\": \"web-2\"")
    );

    let planned = environment.run(["machine", "plan", "-Dcount=1", "-Dtype=m7i.xlarge"]);
    assert!(planned.stdout.contains("± web-1: 1 machine, replaced (instance_type"), "{planned:#?}");
    assert!(planned.stdout.contains("- web-2: 1 machine, destroyed"), "{planned:#?}");
    moto.kill().unwrap();
    moto.wait().unwrap();
}
