use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use icefield_process::Run;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::{Semaphore, oneshot};

use crate::compression::Compression;
use crate::narinfo::NarInfo;
use crate::store_path::{StoreDir, StorePath};

/// The timeout of a `nix path-info` call.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of paths in one query.
const MAX_BATCH_SIZE: usize = 500;

/// Queries path metadata with `nix path-info`. Requests that arrive during a query are batched into the next one.
#[derive(Debug)]
pub struct Nix {
    program: OsString,
    /// The store to query. Without it, `nix` uses its default.
    store: Option<String>,
    waiting: Mutex<Vec<(StorePath, Reply)>>,
    query_lock: Semaphore,
}

type Reply = oneshot::Sender<Result<Option<NarInfo>, QueryError>>;

/// An error querying path metadata.
#[derive(Debug, Clone, thiserror::Error)]
pub enum QueryError {
    /// `nix` cannot be started, or the store directory cannot be read.
    #[error("cannot query the Nix store: {0}; check that Nix is installed and this user can read the store")]
    Io(Arc<io::Error>),
    /// `nix` timed out.
    #[error("nix timed out after {} seconds", QUERY_TIMEOUT.as_secs())]
    TimedOut,
    /// `nix` exited with an error.
    #[error("nix path-info failed: {0}")]
    Failed(String),
    /// The output of `nix` cannot be parsed.
    #[error("cannot parse the output of nix path-info: {0}")]
    InvalidOutput(String),
}

impl From<io::Error> for QueryError {
    fn from(error: io::Error) -> Self {
        Self::Io(Arc::new(error))
    }
}

/// One entry of `nix path-info --json`. The fields present depend on the Nix version.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PathInfo {
    path: Option<String>,
    #[serde(default)]
    valid: Option<bool>,
    nar_hash: Option<String>,
    nar_size: Option<u64>,
    #[serde(default)]
    references: Vec<String>,
    deriver: Option<String>,
    #[serde(default)]
    signatures: Vec<String>,
    ca: Option<serde_json::Value>,
}

impl Nix {
    /// Wraps a `nix` executable. `store`, if given, is passed as `--store`.
    pub fn new(program: impl Into<OsString>, store: Option<String>) -> Self {
        Self { program: program.into(), store, waiting: Mutex::default(), query_lock: Semaphore::new(1) }
    }

    /// Returns the metadata of a path, or `None` if the path is not valid, for example because it is still being
    /// written.
    pub(super) async fn info(self: &Arc<Self>, dir: &StoreDir, path: StorePath) -> Result<Option<NarInfo>, QueryError> {
        let this = Arc::clone(self);
        let dir = dir.clone();
        // Spawn a task, so that cancelling this caller does not cancel the batch that others wait for.
        let query_task = tokio::spawn(async move { this.query_batch(&dir, path).await });
        query_task.await.unwrap_or_else(|_| Err(io::Error::other("query was cancelled").into()))
    }

    async fn query_batch(&self, dir: &StoreDir, path: StorePath) -> Result<Option<NarInfo>, QueryError> {
        let (reply, mut response) = oneshot::channel();
        self.waiting().push((path, reply));
        loop {
            let permit = tokio::select! {
                response = &mut response => return response.unwrap_or(Err(QueryError::TimedOut)),
                permit = self.query_lock.acquire() => permit,
            };
            let batch: Vec<_> = {
                let mut waiting = self.waiting();
                let rest = waiting.len().saturating_sub(MAX_BATCH_SIZE);
                waiting.drain(rest..).collect()
            };
            if batch.is_empty() {
                drop(permit);
                return response.await.unwrap_or(Err(QueryError::TimedOut));
            }
            let paths: Vec<StorePath> = batch.iter().map(|(path, _)| path.clone()).collect();
            let mut found = self.path_info(dir, &paths).await;
            drop(permit);
            for (path, reply) in batch {
                let details = match &mut found {
                    Ok(found) => Ok(found.remove(&path)),
                    Err(error) => Err(error.clone()),
                };
                // The client may have disconnected.
                drop(reply.send(details));
            }
        }
    }

    fn waiting(&self) -> parking_lot::MutexGuard<'_, Vec<(StorePath, Reply)>> {
        self.waiting.lock()
    }

    /// Returns the metadata of these paths. Invalid paths are omitted.
    async fn path_info(&self, dir: &StoreDir, paths: &[StorePath]) -> Result<HashMap<StorePath, NarInfo>, QueryError> {
        let mut command = Command::new(&self.program);
        command.args(["--extra-experimental-features", "nix-command", "path-info", "--json", "--offline"]);
        if let Some(store) = &self.store {
            command.args(["--store", store]);
        }
        command.args(paths.iter().map(|path| dir.join(path)));
        let output = match Run::new(&mut command, QUERY_TIMEOUT).output_async().await {
            Err(error) if error.kind() == std::io::ErrorKind::TimedOut => return Err(QueryError::TimedOut),
            output => output?,
        };
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(QueryError::Failed(stderr.trim().chars().take(2000).collect()));
        }
        read(dir, &output.stdout)
    }
}

/// Parses the output: a list of paths (Nix 2.18 and before), or an object with the paths as its keys.
fn read(dir: &StoreDir, json: &[u8]) -> Result<HashMap<StorePath, NarInfo>, QueryError> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum PathInfoOutput {
        List(Vec<PathInfo>),
        ByPath(HashMap<String, Option<PathInfo>>),
    }
    let response: PathInfoOutput =
        serde_json::from_slice(json).map_err(|error| QueryError::InvalidOutput(error.to_string()))?;
    let named: Vec<(Option<String>, PathInfo)> = match response {
        PathInfoOutput::List(list) => list.into_iter().map(|info| (info.path.clone(), info)).collect(),
        PathInfoOutput::ByPath(all) => all.into_iter().filter_map(|(path, info)| Some((Some(path), info?))).collect(),
    };
    let valid = named.into_iter().filter(|(_, info)| info.valid != Some(false) && info.nar_hash.is_some());
    valid
        .map(|(path, info)| {
            let info = narinfo(dir, &path.unwrap_or_default(), info)?;
            Ok((info.path.clone(), info))
        })
        .collect()
}

fn narinfo(dir: &StoreDir, path: &str, info: PathInfo) -> Result<NarInfo, QueryError> {
    let invalid_output = |error: &dyn std::error::Error| QueryError::InvalidOutput(format!("{path}: {error}"));
    // The newest versions of Nix omit the store directory.
    let store_path = |text: &str| {
        let path = if text.starts_with('/') { dir.path(text) } else { text.parse() };
        path.map_err(|error| invalid_output(&error))
    };
    let nar_hash = info.nar_hash.unwrap_or_default().parse().map_err(|error| invalid_output(&error))?;
    let nar_size = info.nar_size.ok_or_else(|| QueryError::InvalidOutput(format!("{path} has no size")))?;
    let mut references = info.references.iter().map(|text| store_path(text)).collect::<Result<Vec<_>, _>>()?;
    references.sort();
    Ok(NarInfo {
        store_dir: dir.clone(),
        path: store_path(path)?,
        url: String::new(),
        compression: Compression::None,
        file_hash: Some(nar_hash),
        file_size: Some(nar_size),
        nar_hash,
        nar_size,
        references,
        deriver: info.deriver.as_deref().filter(|text| !text.is_empty()).and_then(|text| store_path(text).ok()),
        system: None,
        signatures: info.signatures.iter().filter_map(|text| text.parse().ok()).collect(),
        ca: info.ca.and_then(|ca| Some(ca.as_str()?.to_owned())).filter(|ca| !ca.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Waits until a condition is true.
    async fn until(condition: impl Fn() -> bool) {
        let waiting = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(QUERY_TIMEOUT, waiting).await.unwrap();
    }

    /// Creates a fake `nix` that knows every path. It responds to query N once the file `answer-N` exists.
    fn fake_nix(directory: &Path) -> Arc<Nix> {
        const SCRIPT: &str = r#"#!/bin/sh
cd "${0%/*}"
number=1
while ! mkdir "asked-$number" 2> /dev/null; do number=$((number + 1)); done
while [ ! -e "answer-$number" ]; do sleep 0.01; done
printf '{'
for word; do
  case $word in
    /nix/store/*)
      printf '%s"%s":{"narHash":"sha256-hSQYbXK1Hzy/QIXj81O6r6cIA3JiVjKnts/5r/vLIo0=","narSize":1}' "$comma" "$word"
      comma=, ;;
  esac
done
printf '}'
"#;
        let program = directory.join("nix");
        std::fs::write(&program, SCRIPT).unwrap();
        std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        Arc::new(Nix::new(program, None))
    }

    #[tokio::test]
    async fn cancelled_caller_does_not_cancel_the_batch() {
        let directory = tempfile::tempdir().unwrap();
        let nix = fake_nix(directory.path());
        let path_info = |number: u32| {
            let nix = Arc::clone(&nix);
            let path = format!("{number:0>32}-x").parse().unwrap();
            tokio::spawn(async move { nix.info(&StoreDir::default(), path).await })
        };
        let first = path_info(1);
        until(|| directory.path().join("asked-1").exists()).await;
        // Both wait for the next query. The client that came first sends it for both.
        let leaving = path_info(2);
        until(|| nix.waiting().len() == 1).await;
        let staying = path_info(3);
        until(|| nix.waiting().len() == 2).await;
        std::fs::write(directory.path().join("answer-1"), "").unwrap();
        assert!(first.await.unwrap().unwrap().is_some());
        until(|| directory.path().join("asked-2").exists()).await;
        leaving.abort();
        leaving.await.unwrap_err();
        std::fs::write(directory.path().join("answer-2"), "").unwrap();
        assert!(staying.await.unwrap().unwrap().is_some());
    }

    #[test]
    fn each_version_of_nix_is_understood() {
        let old = r#"[{"path":"/nix/store/a14dyi2ck3gzgnlk5718pn8bcrwavq2k-top","narHash":"sha256-hSQYbXK1Hzy/QIXj81O6r6cIA3JiVjKnts/5r/vLIo0=","narSize":208,"references":["/nix/store/kmmkrxlfw7rbwdnaj9js21xg9m42q8kw-a"],"ca":"text:sha256:x","registrationTime":1795676925},{"path":"/nix/store/bcj0ncsqq22kw5dj62nr970mn3fsvrjz-hello","valid":false}]"#;
        let new = r#"{"/nix/store/a14dyi2ck3gzgnlk5718pn8bcrwavq2k-top":{"narHash":"sha256-hSQYbXK1Hzy/QIXj81O6r6cIA3JiVjKnts/5r/vLIo0=","narSize":208,"references":["kmmkrxlfw7rbwdnaj9js21xg9m42q8kw-a"],"ca":"text:sha256:x","deriver":null},"/nix/store/bcj0ncsqq22kw5dj62nr970mn3fsvrjz-hello":null}"#;
        let dir = StoreDir::default();
        let [old, new] = [old, new].map(|json| read(&dir, json.as_bytes()).unwrap());
        assert_eq!(old, new);
        let [info] = old.values().collect::<Vec<_>>()[..] else { panic!("{old:?}") };
        assert_eq!((info.nar_size, info.references.len(), info.ca.as_deref()), (208, 1, Some("text:sha256:x")));
        assert!(read(&dir, b"[{}]").unwrap().is_empty());
        read(&dir, b"nonsense").unwrap_err();
    }
}
