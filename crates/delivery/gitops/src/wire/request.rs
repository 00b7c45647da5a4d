//! The ref advertisement, the client's update commands, and the status report.

use std::collections::BTreeSet;
use std::io::Read;

use icefield_api::{BranchName, CommitId, Line, Repository, TagName};

use super::packet::{FLUSH, packet, read_line};
use crate::PushError;
use crate::git::ref_lines;

/// The all-zero object ID, which means no commit.
const ZERO_ID: &str = "0000000000000000000000000000000000000000";
/// With `no-thin`, a pack needs no other one, so it can be stored as it has arrived.
const CAPABILITIES: &str =
    "report-status report-status-v2 delete-refs side-band-64k quiet ofs-delta no-thin push-options object-format=sha1";
/// The maximum number of branches and options of one push, each.
const MAX_ITEMS: usize = 100;
/// The maximum number of tags and shallow commits of one push, each.
const MAX_HISTORY_ITEMS: usize = 1_000;

/// Returns the ref advertisement for a push.
pub(crate) fn advertisement(repository: &Repository) -> Vec<u8> {
    let mut lines: Vec<String> = ref_lines(repository).collect();
    if lines.is_empty() {
        lines.push(format!("{ZERO_ID} capabilities^{{}}"));
    }
    lines[0] += &format!("\0{CAPABILITIES}");
    lines.extend(repository.shallow.iter().map(|commit| format!("shallow {commit}")));
    lines.into_iter().flat_map(|line| packet(line + "\n")).chain(FLUSH.iter().copied()).collect()
}

/// A ref update that a client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RefUpdate {
    /// The full ref name: `refs/heads/main`.
    pub(crate) name: String,
    /// The old commit, as seen by the client.
    pub(crate) from: Option<CommitId>,
    /// The ref's new commit; `None` deletes the ref.
    pub(crate) to: Option<CommitId>,
}

/// A ref that can be pushed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RefName {
    Branch(BranchName),
    Tag(TagName),
}

impl RefUpdate {
    /// Parses the ref's name, or rejects a ref that is neither a branch nor a tag.
    pub(crate) fn parse_name(&self) -> Result<RefName, PushError> {
        let parsed = match self.name.splitn(3, '/').collect::<Vec<_>>()[..] {
            ["refs", "heads", name] => name.parse().map(RefName::Branch),
            ["refs", "tags", name] => name.parse().map(RefName::Tag),
            _ => return Err(PushError::rejected("only branches and tags can be pushed")),
        };
        parsed.map_err(|error| PushError::rejected(format!("{error}")))
    }

    pub(crate) fn is_tag(&self) -> bool {
        self.name.starts_with("refs/tags/")
    }
}

/// The outcome of a [`RefUpdate`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RefStatus {
    Moved,
    /// A dry run that would have succeeded.
    DryRun,
    Rejected(String),
}

/// The ref update request that precedes the pack.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UpdateRequest {
    pub(crate) updates: Vec<RefUpdate>,
    /// The client's shallow commits.
    pub(crate) shallow: BTreeSet<CommitId>,
    /// The values of `git push -o`.
    pub(crate) options: Vec<String>,
    capabilities: Vec<String>,
}

impl UpdateRequest {
    /// Reads a request. It has no updates if the client has nothing to push.
    pub(crate) fn read(input: &mut dyn Read) -> Result<Self, PushError> {
        let unreadable = || PushError::rejected("invalid push request; only SHA-1 repositories are supported");
        let too_many = |limit, what| PushError::rejected(format!("a push is limited to {limit} {what}"));
        let commit = |id: &str| if id == ZERO_ID { Ok(None) } else { id.parse().map(Some).map_err(|_| unreadable()) };
        let mut request = Self::default();
        let mut shallow = 0;
        while let Some(line) = read_line(input)? {
            if let Some(id) = line.strip_prefix("shallow ") {
                request.shallow.extend(commit(id)?);
                shallow += 1;
            } else {
                let (line, capabilities) = line.split_once('\0').unwrap_or((&line, ""));
                if request.updates.is_empty() {
                    request.capabilities = capabilities.split(' ').map(str::to_owned).collect();
                }
                let [from, to, name] = line.split(' ').collect::<Vec<_>>()[..] else { return Err(unreadable()) };
                if name.len() > 1_000 || request.updates.iter().any(|update| update.name == name) {
                    return Err(unreadable());
                }
                request.updates.push(RefUpdate { name: name.to_owned(), from: commit(from)?, to: commit(to)? });
            }
            let tags = request.updates.iter().filter(|update| update.is_tag()).count();
            if request.updates.len() - tags > MAX_ITEMS {
                return Err(too_many(MAX_ITEMS, "branches"));
            }
            if tags.max(shallow) > MAX_HISTORY_ITEMS {
                return Err(too_many(MAX_HISTORY_ITEMS, "tags, and as many shallow commits"));
            }
        }
        while request.has("push-options")
            && let Some(option) = read_line(input)?
        {
            request.options.push(option);
            if request.options.len() > MAX_ITEMS {
                return Err(too_many(MAX_ITEMS, "options"));
            }
        }
        Ok(request)
    }

    /// Returns true if the client has asked for a capability.
    pub(crate) fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|own| own == capability)
    }

    /// Returns true if a pack follows.
    pub(crate) fn has_pack(&self) -> bool {
        self.updates.iter().any(|update| update.to.is_some())
    }

    /// Returns the status report, with an entry per ref update.
    pub(crate) fn report(&self, statuses: &[RefStatus]) -> Vec<u8> {
        let mut lines = vec!["unpack ok".to_owned()];
        for (RefUpdate { name, .. }, verdict) in self.updates.iter().zip(statuses) {
            match verdict {
                RefStatus::Moved => lines.push(format!("ok {name}")),
                // Report a different ref name, so that git does not update its remote-tracking branch.
                RefStatus::DryRun if self.has("report-status-v2") => {
                    let tried =
                        format!("refs/dry-run/{}", name.trim_start_matches("refs/").trim_start_matches("heads/"));
                    lines.extend([format!("ok {name}"), format!("option refname {tried}")]);
                }
                RefStatus::DryRun => lines.push(format!("ng {name} it was a dry run")),
                RefStatus::Rejected(reason) => {
                    let reason = Line::from(reason.lines().next().unwrap_or_default().to_owned());
                    lines.push(format!("ng {name} {}", reason.as_str()));
                }
            }
        }
        lines.into_iter().flat_map(|line| packet(line + "\n")).chain(FLUSH.iter().copied()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[String]) -> Result<UpdateRequest, PushError> {
        let bytes: Vec<u8> =
            lines.iter().flat_map(|line| if line.is_empty() { FLUSH.to_vec() } else { packet(line) }).collect();
        UpdateRequest::read(&mut &bytes[..])
    }

    #[test]
    fn a_request_is_read_up_to_its_pack() {
        let one = "1".repeat(40);
        let lines = [
            &format!("shallow {one}"),
            &format!("{ZERO_ID} {one} refs/heads/main\0 push-options"),
            "",
            "dry-run\n",
            "",
        ];
        let request = read(&lines.map(str::to_owned)).unwrap();
        assert_eq!((request.options, request.shallow.len()), (vec!["dry-run".to_owned()], 1));
        assert_eq!(request.updates, [RefUpdate { name: "refs/heads/main".into(), from: None, to: one.parse().ok() }]);
    }

    #[test]
    fn unbounded_request_is_rejected() {
        let one = "1".repeat(40);
        assert!(read(&vec![format!("shallow {one}"); 1_001]).unwrap_err().to_string().contains("limited to 1000"));
        let branches: Vec<String> = (0..200).map(|number| format!("{ZERO_ID} {one} refs/heads/b{number}")).collect();
        assert!(read(&branches).unwrap_err().to_string().contains("limited to 100"));
        for junk in [&b"0001"[..], b"zzzz", b"ffff", b"0005x"] {
            assert!(UpdateRequest::read(&mut &junk[..]).is_err());
        }
    }
}
