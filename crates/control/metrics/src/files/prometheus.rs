use std::fmt::Write as _;

use icefield_openmetrics::text::TextReader;

use super::quoted;

/// Returns a `prometheus.yml` that finds everything of a cluster by its `servers`. It expects the files `token` and, with TLS,
/// `authority.pem` beside it. With `agent_port`, nodes are scraped there.
pub fn prometheus_config(servers: &[String], agent_port: Option<u16>) -> String {
    let is_secure = servers.iter().any(|server| server.starts_with("https:"));
    let login = |indent: &str| {
        let tls = format!("{indent}tls_config: {{ca_file: authority.pem, server_name: server.icefield}}\n");
        // Prometheus 2.42 has no default for the type in its discovery.
        format!(
            "{indent}authorization: {{type: Bearer, credentials_file: token}}\n{}",
            if is_secure { &tls } else { "" }
        )
    };
    let job = |name: &str, targets: &str, has_login: bool| {
        let mut job = format!(
            "  - job_name: {name}\n{}    http_sd_configs:\n",
            if has_login { login("    ") } else { String::new() }
        );
        for server in servers {
            let url = quoted(&format!("{server}/v1/targets/{targets}"));
            let _ = write!(job, "      - url: {url}\n        refresh_interval: 15s\n{}", login("        "));
        }
        job
    };
    let nodes = agent_port.map_or_else(
        || job("icefield-nodes", "nodes", true),
        |port| job("icefield-nodes", &format!("nodes?port={port}"), false),
    );
    format!(
        "# Written by `icefield cluster metrics prometheus`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
# `icefield compile --target prometheus --out rules` writes the rules of objectives.
rule_files: ['rules/*.yaml']
scrape_configs:
{}{nodes}  # Services never get the token.
{}    sample_limit: {}
    body_size_limit: {}MB
    metric_relabel_configs:
      # Dashboards find node_exporter by a machine's host name, which may differ from the node's name.
      - {{source_labels: [__name__, node], regex: 'node_uname_info;(.+)', target_label: nodename}}
      # A service must not speak for the cluster.
      - {{source_labels: [__name__], regex: '(icefield|kube|kubelet|container|machine)[_:].*', action: drop}}
",
        job("icefield-servers", "servers", true),
        job("icefield-services", "services", false),
        TextReader::MAX_REPLICA_SERIES,
        TextReader::MAX_REPLICA_BYTES >> 20,
    )
}
