//! A pool in a cloud: its files for Terraform, and the time of a plan.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::{Value, json};

use super::succeed;
use crate::dev_cluster::binary;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

const ROUNDS: usize = 3;

/// The machines are `terraform_data` resources and workers of a nonexistent Kubernetes cluster, so no cloud or cluster is contacted.
const STARLARK: &str = r#"
cluster("bench")
pool("web", count = var("count", default = 1), join = kubernetes("k8s:6443", token = secret("token"), ca_hash = "sha256:" + "0" * 64),
    machine = terraform_machine("terraform_data", {"input": each_machine("web").user_data}))
"#;

#[derive(Debug, Serialize)]
pub(super) struct CloudReport {
    /// The time of `compile --target terraform` into a new directory.
    files: TimeStatistics,
    /// The time of `machine plan` while no machine exists.
    plan: TimeStatistics,
    /// The time of Terraform alone for the plan of one resource with that `count`, which is its fastest form.
    plan_of_count: TimeStatistics,
    /// The seconds of `machine apply`, with the seeds. They have no goal.
    apply_seconds: f64,
    /// The seconds of the plan for one machine less afterwards, and the resources that it touches. Goal: 1.
    one_less: (f64, usize),
}

pub(super) fn measure(common: &Common, terraform: &Path, count: u32) -> Result<CloudReport, Failure> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let binary = std::path::absolute(binary(common)?)?;
    fs::write(directory.join("icefield.star"), STARLARK)?;
    let resource = json!({"resource": {"terraform_data": {"web": {"count": count, "input": "web-${count.index}"}}}});
    fs::write(directory.join("main.tf.json"), resource.to_string())?;
    let icefield = |arguments: &[&str], count: u32| -> Result<(Duration, Vec<u8>), Failure> {
        let mut command = Command::new(&binary);
        command.args(arguments).arg(format!("-Dcount={count}")).current_dir(directory).env("ICEFIELD_HOME", "home");
        command.env("ICEFIELD_TERRAFORM", terraform).env("ICEFIELD_SECRET_TOKEN", "abcdef.0123456789abcdef");
        let began = Instant::now();
        let output = command.output()?;
        match output.status.code() {
            Some(0 | 2) => Ok((began.elapsed(), output.stdout)),
            _ => Err(String::from_utf8_lossy(&output.stderr).into()),
        }
    };
    let mut files = Vec::new();
    let mut plans = Vec::new();
    let mut of_count = Vec::new();
    for round in 0..ROUNDS {
        files.push(icefield(&["compile", "--target", "terraform", "--out", &format!("out-{round}")], count)?.0);
        plans.push(icefield(&["machine", "plan"], count)?.0);
        let began = Instant::now();
        succeed(
            Command::new(terraform)
                .args(["plan", "-json", "-out=plan"])
                .current_dir(directory)
                .envs([("CHECKPOINT_DISABLE", "1"), ("GOGC", "400")]),
        )?;
        of_count.push(began.elapsed());
    }
    let apply_seconds = icefield(&["machine", "apply", "--yes"], count)?.0.as_secs_f64();
    let (time, plan) = icefield(&["machine", "plan", "--json"], count - 1)?;
    let touched = serde_json::from_slice::<Value>(&plan)?["changes"].as_array().map_or(0, Vec::len);
    Ok(CloudReport {
        files: TimeStatistics::new(Duration::from_secs(1), files),
        plan: TimeStatistics::new(Duration::from_secs(10), plans),
        plan_of_count: TimeStatistics::new(Duration::from_secs(10), of_count),
        apply_seconds,
        one_less: (time.as_secs_f64(), touched),
    })
}
