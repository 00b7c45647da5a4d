use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

/// A client of the API server whose calls block.
#[derive(Debug, Clone)]
pub struct ApiClient {
    runtime: Arc<tokio::runtime::Runtime>,
    http: reqwest::Client,
    url: String,
    token: String,
}

impl ApiClient {
    pub(crate) fn new(url: &str, token: &str) -> Self {
        #[expect(deprecated, reason = "see `icefield_pki::provider`")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let http = reqwest::Client::builder().danger_accept_invalid_certs(true).no_proxy().build().unwrap();
        Self { runtime: Arc::new(runtime), http, url: url.into(), token: token.into() }
    }

    /// Returns a client with another token.
    pub fn with_token(&self, token: &str) -> Self {
        Self::new(&self.url, token)
    }

    /// Returns a client with connections of its own, which need not wait for those of this one.
    pub fn for_another_thread(&self) -> Self {
        self.with_token(&self.token)
    }

    /// Sends a request. A `PATCH` is a merge patch. Returns the status, which is 0 without a response, and the body.
    pub fn send(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = self.http.request(Method::from_bytes(method.as_bytes()).unwrap(), format!("{}{path}", self.url));
        let request = request.bearer_auth(&self.token).header("Content-Type", kind).timeout(Duration::from_secs(60));
        let request = if body.is_null() { request } else { request.body(body.to_string()) };
        self.runtime.block_on(async {
            let Ok(answer) = request.send().await else { return (0, Value::Null) };
            let status = answer.status().as_u16();
            let text = answer.text().await.unwrap_or_default();
            (status, serde_json::from_str(&text).unwrap_or(text.into()))
        })
    }

    /// Sends a request that must succeed, and returns the body.
    pub fn ok(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, answer) = self.send(method, path, body);
        assert!((200..300).contains(&status), "{method} {path}: {status} {answer}");
        answer
    }

    /// Returns an object, or `Null` if it does not exist.
    pub fn get(&self, path: &str) -> Value {
        Some(self.send("GET", path, &Value::Null))
            .filter(|(status, _)| *status == 200)
            .map(|(_, body)| body)
            .unwrap_or_default()
    }

    /// Returns the items of a list.
    pub fn list(&self, path: &str) -> Vec<Value> {
        if let Some(Value::Array(items)) = self.get(path).get_mut("items").map(Value::take) {
            items
        } else {
            Vec::new()
        }
    }

    /// Passes each object of a list to `seen` whenever it changes, until that returns true or nothing has changed for
    /// twenty seconds. `path` has a query.
    pub fn watch(&self, path: &str, mut seen: impl FnMut(&Value) -> bool) {
        self.runtime.block_on(async {
            // The server ends a watch that falls behind. A new one begins with all objects as they are.
            loop {
                let request = self.http.get(format!("{}{path}&watch=1", self.url)).bearer_auth(&self.token);
                let mut answer = request.send().await.unwrap();
                let mut buffer = Vec::new();
                loop {
                    let Ok(chunk) = tokio::time::timeout(Duration::from_secs(20), answer.chunk()).await else { return };
                    let Ok(Some(chunk)) = chunk else { break };
                    buffer.extend(chunk);
                    while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                        let event: Value = serde_json::from_slice(buffer.drain(..=end).as_slice()).unwrap();
                        if seen(&event["object"]) {
                            return;
                        }
                    }
                }
            }
        });
    }

    /// Registers a node that is ready. `labels` is a map.
    pub fn add_node(&self, name: &str, cpu: &str, memory: &str, mut labels: Value) {
        labels["kubernetes.io/hostname"] = name.into();
        let size = json!({ "cpu": cpu, "memory": memory, "pods": "110", "ephemeral-storage": "1Ti" });
        let status =
            json!({ "capacity": size, "allocatable": size, "conditions": [{ "type": "Ready", "status": "True" }] });
        self.ok("POST", "/api/v1/nodes", &json!({ "metadata": { "name": name, "labels": labels }, "status": status }));
    }
}
