use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::AuditEntry;
use icefield_raft::Group;
use tokio::sync::watch;

/// The minimum time between two writes: entries that arrive within it are written together.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

/// Appends the new entries of the state's audit log to the file `path`, one a line until cancelled. `progress` receives the number of the
/// last entry in the file.
#[tracing::instrument(name = "audit_file", skip_all)]
pub(crate) async fn write_audit(group: Arc<Group>, path: PathBuf, progress: watch::Sender<u64>) {
    let mut written = last_number(&path);
    let mut changes = group.changes();
    loop {
        changes.borrow_and_update();
        // The state must not be held while the file is written: the next change would then have to copy it.
        let (new, last) = {
            let state = group.state().await;
            let new: Vec<Arc<AuditEntry>> = state.audit.after(written).cloned().collect();
            (new, state.audit.last())
        };
        if !new.is_empty() {
            let to = path.clone();
            match tokio::task::spawn_blocking(move || append(&to, &new)).await {
                Ok(Ok(())) => {
                    written = last;
                    progress.send_replace(last);
                }
                Ok(Err(error)) => {
                    tracing::warn!(throttled = true, %error, "cannot append to {}; retrying", path.display())
                }
                Err(error) => tracing::error!(%error, "cannot write the audit log; this is a bug in Icefield"),
            }
        }
        tokio::time::sleep(MIN_INTERVAL).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the number of the last whole entry. A partial entry that a crash has left is cut off.
fn last_number(path: &Path) -> u64 {
    let Ok(content) = fs::read(path) else { return 0 };
    let whole = content.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    if whole < content.len()
        && let Err(error) = File::options().write(true).open(path).and_then(|file| file.set_len(whole as u64))
    {
        tracing::warn!(%error, "cannot cut a partial entry off {}", path.display());
    }
    // A corrupt line is skipped: its entry is written again, and those before it are not.
    let mut entries = content[..whole].rsplit(|byte| *byte == b'\n').map(serde_json::from_slice::<AuditEntry>);
    entries.find_map(Result::ok).map_or(0, |entry| entry.number)
}

fn append(path: &Path, entries: &[Arc<AuditEntry>]) -> io::Result<()> {
    let mut text = Vec::new();
    for entry in entries {
        serde_json::to_writer(&mut text, &**entry)?;
        text.push(b'\n');
    }
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    let before = file.metadata()?.len();
    let written = file.write_all(&text).and_then(|()| file.sync_data());
    if written.is_err() {
        // The next attempt writes all entries again.
        file.set_len(before)?;
    }
    written
}

#[cfg(test)]
mod tests {
    use icefield_api::AuditRecord;

    use icefield_spec::Timestamp;

    use super::*;

    #[test]
    fn goes_on_behind_the_last_whole_entry() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path().join("audit.jsonl");
        assert_eq!(last_number(&path), 0);
        let facts = AuditRecord {
            at: Timestamp::from_millis(1),
            actor: "user anna".into(),
            from: "::1".into(),
            operation: "apply".into(),
            subject: "/v1/apply".into(),
            revision: None,
            outcome: "done".into(),
        };
        let first = Arc::new(AuditEntry::chained_to(None, facts.clone()));
        let second = Arc::new(AuditEntry::chained_to(Some(&first), facts));
        append(&path, &[first, second]).unwrap();
        assert_eq!(last_number(&path), 2);
        let whole = fs::read(&path).unwrap();
        fs::write(&path, [&whole[..], b"{\"number\": 3, "].concat()).unwrap();
        assert_eq!(last_number(&path), 2);
        assert_eq!(fs::read(&path).unwrap(), whole);
        fs::write(&path, [&whole[..], b"{\"number\": \n"].concat()).unwrap();
        assert_eq!(last_number(&path), 2, "a damaged line is skipped");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
