//! Hints for the words of Compose, Kubernetes and Nomad.

use crate::library::{LIBRARY_FILES, LIBRARY_PREFIX};

/// The arguments of services and jobs in other tools, each with what to write instead.
const ARGUMENTS: &[(&[&str], &str)] = &[
    (&["image"], "write run = container(\"IMAGE\")"),
    (&["build", "dockerfile"], "write run = container(dockerfile(\".\"))"),
    (
        &["command", "cmd", "args", "entrypoint"],
        "write run = exec([\"PROGRAM\"]), or run = container(\"IMAGE\", [\"ARGUMENT\"])",
    ),
    (&["depends_on", "requires"], "write after = [\"db\"] to start after it, and uses = [\"db\"] to reach it"),
    (&["links", "networks"], "write uses = [\"db\"] for each service that it calls"),
    (&["environment", "env_vars", "variables"], "write env = {\"NAME\": \"value\"}"),
    (&["env_file", "envFrom"], "run `icefield secret import .env`, and write env_secrets = True"),
    (&["secrets"], "write env = {\"NAME\": secret(\"NAME\")}"),
    (&["count", "instances", "scale"], "write replicas = 3"),
    (
        &["healthcheck", "health_check", "readinessProbe", "readiness", "check"],
        "write health = http(\"/\", port = \"http\")",
    ),
    (&["livenessProbe"], "write liveness = http(\"/\", port = \"http\")"),
    (&["expose", "port", "containerPort"], "write ports = {\"http\": 8080}"),
    (&["domain", "domains", "host", "hosts", "ingress"], "write routes = [route(\"example.com\")]"),
    (&["mem_limit", "limits", "requests"], "write cpu = \"500m\", memory = \"256MiB\""),
    (&["nodeSelector", "node_selector", "constraints", "constraint"], "write require = {\"LABEL\": \"value\"}"),
    (&["strategy"], "write update = rolling(), canary() or blue_green()"),
    (
        &["volumeMounts", "mounts"],
        "write volumes = {\"data\": volume()}, and for a container also container(mounts = …)",
    ),
    (&["cron", "periodic"], "write job(schedule = cron(\"0 3 * * *\"))"),
    (&["schedule"], "a service runs all the time; declare a job() instead"),
];

/// Returns the hint for an unknown argument of a service or job, if it is another tool's.
pub(crate) fn argument_hint(name: &str) -> Option<&'static str> {
    ARGUMENTS.iter().find(|(names, _)| names.contains(&name)).map(|(_, hint)| *hint)
}

/// Returns the hint for an undefined name, if a built-in module defines it, or another tool has it.
pub(crate) fn function_hint(name: &str) -> Option<String> {
    let name = match name {
        "deployment" | "pod" => return Some("declare it with service()".into()),
        "cronjob" => return Some("write job(schedule = cron(\"0 3 * * *\"))".into()),
        "docker" | "image" => return Some("write container(\"IMAGE\")".into()),
        "ingress" => return Some("write service(routes = [route(\"example.com\")])".into()),
        "postgresql" => "postgres",
        "redis" => "valkey",
        other => other,
    };
    let mut modules = LIBRARY_FILES.iter().filter(|(file, _)| *file != "common.star");
    let (file, _) = modules.find(|(file, text)| file.ends_with(".star") && text.contains(&format!("\ndef {name}(")))?;
    Some(format!("add load(\"{LIBRARY_PREFIX}{file}\", \"{name}\") at the top of the file"))
}
