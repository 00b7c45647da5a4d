use std::collections::BTreeSet;
use std::time::Duration;

use http::{Method, Request, header};
use kube::config::KubeConfigOptions;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::kinds::{KINDS, Kind};
use crate::manifests::{Object, ObjectId};

/// The field manager name for server-side apply.
pub(crate) const FIELD_MANAGER: &str = "icefield";
/// The maximum number of in-flight requests per operation.
pub(crate) const MAX_CONCURRENCY: usize = 16;
/// The timeout of one request, including retries when the API server throttles it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

/// A Kubernetes API error.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// Neither a kubeconfig nor an in-cluster service account token was found.
    #[error("no Kubernetes cluster is configured: {0}")]
    Config(String),
    /// The server has rejected the request.
    #[error("{message}")]
    Rejected {
        /// The HTTP status code.
        status: u16,
        /// The error message from the Kubernetes API server.
        message: String,
    },
    /// There was no usable response.
    #[error("cannot reach the Kubernetes API server: {0}")]
    Unreachable(String),
}

impl ApiError {
    /// True if the server has rejected the request with this status.
    pub fn is(&self, wanted: u16) -> bool {
        matches!(self, Self::Rejected { status, .. } if *status == wanted)
    }
}

/// Returns the message of the innermost source of an error.
fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::Rejected { status: status.code, message: status.message },
            other => Self::Unreachable(root_cause(&other)),
        }
    }
}

/// A Kubernetes API client that handles objects as untyped JSON.
#[derive(Clone)]
pub struct Kubernetes {
    pub(crate) client: kube::Client,
    url: String,
}

impl std::fmt::Debug for Kubernetes {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.url)
    }
}

fn encoded(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, PATH_ENCODE_SET)
}

/// Returns the path of the objects of a kind: of one namespace, or of all if `namespace` is empty.
fn collection(kind: &str, namespace: &str) -> Result<String, ApiError> {
    let unknown = || ApiError::Rejected { status: 400, message: format!("unknown kind {kind:?}") };
    let kind = Kind::named(kind).ok_or_else(unknown)?;
    Ok(match namespace {
        _ if namespace.is_empty() || !kind.is_namespaced => format!("{}/{}", kind.root(), kind.plural),
        _ => format!("{}/namespaces/{}/{}", kind.root(), encoded(namespace), kind.plural),
    })
}

pub(crate) fn path(id: &ObjectId) -> Result<String, ApiError> {
    Ok(format!("{}/{}", collection(&id.kind, &id.namespace)?, encoded(&id.name)))
}

impl Kubernetes {
    /// Connects like kubectl: with `context` or the kubeconfig's current context, falling back to the in-cluster config.
    pub async fn connect(context: Option<&str>) -> Result<Self, ApiError> {
        let options = KubeConfigOptions { context: context.map(str::to_owned), ..Default::default() };
        let config = match kube::Config::from_kubeconfig(&options).await {
            Err(error) if context.is_some() => return Err(ApiError::Config(error.to_string())),
            Err(error) => kube::Config::incluster().map_err(|_| ApiError::Config(error.to_string()))?,
            Ok(config) => config,
        };
        let url = config.cluster_url.to_string().trim_end_matches('/').to_owned();
        Ok(Self { client: kube::Client::try_from(config).map_err(|error| ApiError::Config(root_cause(&error)))?, url })
    }

    /// Returns the URL of the API server.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<Object, ApiError> {
        let request = Request::builder().method(method).uri(path);
        let request = match body {
            Some((kind, body)) => request.header(header::CONTENT_TYPE, kind).body(body.to_string().into_bytes()),
            None => request.body(Vec::new()),
        };
        let request = request.map_err(|error| ApiError::Unreachable(error.to_string()))?;
        let text = with_timeout(self.client.request_text(request)).await?;
        serde_json::from_str(&text).map_err(|error| ApiError::Unreachable(format!("invalid JSON in response: {error}")))
    }

    /// Returns the server version, such as `v1.34.3`.
    pub async fn version(&self) -> Result<String, ApiError> {
        Ok(self.send(Method::GET, "/version", None).await?.text("/gitVersion").to_owned())
    }

    /// Returns the API server's Unix time in seconds. Deadlines use it because the client's clock may be wrong.
    pub async fn now(&self) -> Result<i64, ApiError> {
        let mut request = Request::new(kube::client::Body::empty());
        *request.uri_mut() = http::Uri::from_static("/version");
        let response = with_timeout(self.client.send(request)).await?;
        let date =
            response.headers().get(header::DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        Ok(date.and_then(|date| jiff::Timestamp::try_from(date).ok()).unwrap_or_else(jiff::Timestamp::now).as_second())
    }

    /// Discovers which of the supported kinds the API server serves.
    pub async fn kinds(&self) -> Result<BTreeSet<&'static str>, ApiError> {
        let roots: BTreeSet<String> = KINDS.iter().map(|kind| kind.root()).collect();
        let responses = roots.iter().map(|root| async move {
            let resources = found(self.send(Method::GET, root, None).await)?.unwrap_or(Object(Value::Null));
            let has = |kind: &Kind| resources.items("/resources").iter().any(|own| own["name"] == kind.plural);
            Ok::<_, ApiError>(KINDS.into_iter().filter(|kind| kind.root() == *root && has(kind)).collect::<Vec<_>>())
        });
        Ok(futures_util::future::try_join_all(responses).await?.into_iter().flatten().map(|kind| kind.name).collect())
    }

    /// Returns an object, if it exists.
    pub async fn get(&self, id: &ObjectId) -> Result<Option<Object>, ApiError> {
        found(self.send(Method::GET, &path(id)?, None).await)
    }

    /// Returns the objects that a label selector selects: in one namespace, or in all if `namespace` is empty.
    pub async fn list(&self, kind: &str, namespace: &str, selector: &str) -> Result<Vec<Object>, ApiError> {
        let collection = collection(kind, namespace)?;
        let mut objects = Vec::new();
        let mut from = String::new();
        loop {
            let path =
                format!("{collection}?limit=500&labelSelector={}&continue={}", encoded(selector), encoded(&from));
            let mut page = self.send(Method::GET, &path, None).await?;
            let items = match page.0.get_mut("items").map(Value::take) {
                Some(Value::Array(items)) => items,
                _ => Vec::new(),
            };
            // List items omit `kind` and `apiVersion`.
            objects.extend(items.into_iter().map(|item| {
                let mut object = Object(item);
                object.set(&["kind"], kind);
                object.set(&["apiVersion"], page.text("/apiVersion"));
                object
            }));
            page.text("/metadata/continue").clone_into(&mut from);
            if from.is_empty() {
                return Ok(objects);
            }
        }
    }

    /// Lists objects in all namespaces, or only in `namespaces` if the user may not see the others.
    pub(crate) async fn list_visible(
        &self,
        kind: &str,
        namespaces: &[String],
        selector: &str,
    ) -> Result<Vec<Object>, ApiError> {
        match self.list(kind, "", selector).await {
            Err(error) if error.is(403) && !namespaces.is_empty() => {
                let lists = namespaces.iter().map(|namespace| self.list(kind, namespace, selector));
                Ok(futures_util::future::try_join_all(lists).await?.concat())
            }
            all => all,
        }
    }

    /// Server-side applies an object, forcing field conflicts. If it has a `resourceVersion`, that must be current.
    pub async fn apply(&self, object: &Object) -> Result<Object, ApiError> {
        self.apply_with(object, "").await
    }

    /// Returns the result of [`Self::apply`] without persisting it.
    pub(crate) async fn dry_run(&self, object: &Object) -> Result<Object, ApiError> {
        self.apply_with(object, "&dryRun=All").await
    }

    async fn apply_with(&self, object: &Object, more: &str) -> Result<Object, ApiError> {
        let path =
            format!("{}?fieldManager={FIELD_MANAGER}&force=true&fieldValidation=Strict{more}", path(&object.id())?);
        self.send(Method::PATCH, &path, Some(("application/apply-patch+yaml", &object.0))).await
    }

    /// Creates an object. Fails if it already exists.
    pub(crate) async fn create(&self, object: &Object) -> Result<Object, ApiError> {
        let id = object.id();
        let path = format!("{}?fieldManager={FIELD_MANAGER}-scheduler", collection(&id.kind, &id.namespace)?);
        self.send(Method::POST, &path, Some(("application/json", &object.0))).await
    }

    /// Applies a JSON merge patch (RFC 7386).
    pub(crate) async fn patch(&self, id: &ObjectId, patch: &Value) -> Result<Object, ApiError> {
        let path = format!("{}?fieldManager={FIELD_MANAGER}-scheduler", path(id)?);
        self.send(Method::PATCH, &path, Some(("application/merge-patch+json", patch))).await
    }

    /// Deletes an object and its dependents, with a UID precondition. Does nothing if it is gone or was recreated.
    pub(crate) async fn delete(&self, id: &ObjectId, uid: &str) -> Result<(), ApiError> {
        self.delete_with(id, uid, "Background").await
    }

    pub(crate) async fn delete_with(&self, id: &ObjectId, uid: &str, propagation: &str) -> Result<(), ApiError> {
        let options = json!({ "preconditions": { "uid": uid }, "propagationPolicy": propagation });
        match self.send(Method::DELETE, &path(id)?, Some(("application/json", &options))).await {
            Err(error) if !error.is(404) && !error.is(409) => Err(error),
            _ => Ok(()),
        }
    }
}

async fn with_timeout<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
    let late = |_| ApiError::Unreachable(format!("timed out after {}s", REQUEST_TIMEOUT.as_secs()));
    Ok(tokio::time::timeout(REQUEST_TIMEOUT, request).await.map_err(late)??)
}

fn found(response: Result<Object, ApiError>) -> Result<Option<Object>, ApiError> {
    match response {
        Err(error) if error.is(404) => Ok(None),
        response => response.map(Some),
    }
}
