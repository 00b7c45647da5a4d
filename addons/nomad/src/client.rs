use icefield::CommandError;
use icefield::environment::variable;
use icefield::paint::one_line;
use icefield::platform::OnArgs;
use icefield_platforms::command::http_client;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde_json::{Value, json};

use crate::jobs::STACK;

/// The response size limit in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// A Nomad HTTP API client, configured by the same environment variables as the Nomad CLI.
pub(super) struct Nomad {
    http: reqwest::Client,
    pub(super) url: String,
    pub(super) namespace: String,
    token: Option<String>,
}

/// Returns a JSON string, or an empty one for any other value.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the path of a job, with `rest` appended.
pub(super) fn job_path(id: &str, rest: &str) -> String {
    format!("job/{}{rest}", utf8_percent_encode(id, NON_ALPHANUMERIC).to_string().replace("%2D", "-"))
}

impl Nomad {
    pub(super) fn connect(on: &OnArgs) -> Result<Self, CommandError> {
        let setting = |name| variable(name).map(|value| value.to_string_lossy().into_owned());
        let url =
            setting("NOMAD_ADDR").unwrap_or_else(|| "http://127.0.0.1:4646".into()).trim_end_matches('/').to_owned();
        let http = http_client(variable("NOMAD_CACERT").map(Into::into))?;
        let namespace = on.namespace.as_ref().map(ToString::to_string).or_else(|| setting("NOMAD_NAMESPACE"));
        Ok(Self { http, url, namespace: namespace.unwrap_or_else(|| "default".into()), token: setting("NOMAD_TOKEN") })
    }

    /// Sends a GET request for a path under `/v1/`. Returns `Null` if it is not found.
    pub(super) async fn get(&self, path: &str) -> Result<Value, CommandError> {
        self.send(Method::GET, path, None).await
    }

    pub(super) async fn list(&self, path: &str) -> Result<Vec<Value>, CommandError> {
        Ok(if let Value::Array(items) = self.get(path).await? { items } else { Vec::new() })
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, CommandError> {
        self.send(Method::POST, path, Some(body)).await
    }

    /// Lists the jobs that Icefield manages, without stopped ones and the runs of periodic ones.
    pub(super) async fn managed_jobs(&self) -> Result<Vec<Value>, CommandError> {
        let Value::Array(mut jobs) = self.get("jobs?meta=true").await? else {
            return Err(CommandError::new(format!("no Nomad API found at {}", self.url)).hint("check NOMAD_ADDR"));
        };
        jobs.retain(|job| job["Meta"][STACK].is_string() && text(&job["ParentID"]).is_empty() && job["Stop"] != true);
        Ok(jobs)
    }

    /// Registers `job` as the version after `live`, which is null for a new job, and returns it as Nomad has stored it. Nomad rejects it
    /// if the job has changed since `live` was read.
    pub(super) async fn register(&self, job: &Value, live: &Value) -> Result<Value, CommandError> {
        let index = live["JobModifyIndex"].as_u64().unwrap_or(0);
        self.post("jobs", &json!({ "Job": job, "EnforceIndex": true, "JobModifyIndex": index })).await?;
        self.get(&job_path(text(&job["ID"]), "")).await
    }

    pub(super) async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, CommandError> {
        let unreachable = |error| {
            CommandError::caused_by(format!("cannot reach Nomad at {}", self.url), &error).hint("set NOMAD_ADDR")
        };
        let separator = if path.contains('?') { '&' } else { '?' };
        let namespace = utf8_percent_encode(&self.namespace, NON_ALPHANUMERIC);
        let mut request =
            self.http.request(method.clone(), format!("{}/v1/{path}{separator}namespace={namespace}", self.url));
        if let Some(token) = &self.token {
            request = request.header("X-Nomad-Token", token);
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        let mut response = request.send().await.map_err(unreachable)?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            bytes.extend(chunk);
            if bytes.len() > MAX_RESPONSE_BYTES {
                return Err(CommandError::new(format!("Nomad's response for {path} is too large")));
            }
        }
        match response.status() {
            status if status.is_success() => serde_json::from_slice(&bytes)
                .map_err(|error| CommandError::caused_by("invalid JSON in Nomad's response", &error)),
            status if status == 404 && method == Method::GET => Ok(Value::Null),
            status => {
                let reason = one_line(String::from_utf8_lossy(&bytes).chars().take(1000).collect());
                Err(CommandError::new(format!("Nomad rejected {method} {path} with {status}")).cause(reason))
            }
        }
    }
}
