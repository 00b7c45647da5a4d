use std::time::Duration;

use http::Method;
use schemars::{Schema, SchemaGenerator};

use crate::{Access, BodySize, RequestKind};

/// An operation of the HTTP API, as the table in [`operations`](crate::operations) declares it.
#[derive(Debug)]
pub struct Operation {
    /// The operation's unique name, for generated clients and the audit log.
    pub id: &'static str,
    /// The HTTP method: GET, POST or DELETE.
    pub method: Method,
    /// The path, with `{name}` for its parameters.
    pub path: &'static str,
    /// A sentence that says what the operation does.
    pub summary: &'static str,
    /// The clients that may use the operation.
    pub access: Access,
    /// The kind of its requests, which decides how many may be in progress; see [`Self::kind_of`].
    pub kind: RequestKind,
    /// The class of its requests' bodies, which decides how large they may be.
    pub body: BodySize,
    /// True if its requests change the replicated state, and so carry an idempotency key.
    pub is_write: bool,
    /// True if the receiving server responds from its local state instead of forwarding to the leader.
    pub is_local: bool,
    /// True if the receiving server responds to the agent itself, and forwards only what the leader needs.
    pub is_relayed: bool,
    /// True if the request body keeps streaming while the response is sent. Such a request cannot be retried.
    pub is_duplex: bool,
    /// The maximum processing time, if more than a few seconds.
    pub work: Duration,
    /// The query parameters, each with its description.
    pub query: &'static [(&'static str, &'static str)],
    /// The schema of the request's body; `None` without a body.
    pub request: Option<BodySchema>,
    /// The schema of the response's body; `None` for [`Text`].
    pub response: Option<BodySchema>,
}

/// Returns the schema of a JSON body, and adds the types in it to the generator's definitions.
pub type BodySchema = fn(&mut SchemaGenerator) -> Schema;

/// An operation with the types of its bodies. The unit types in [`operations`](crate::operations) implement it.
pub trait TypedOperation {
    /// The body of a request; `()` without a body.
    type Request;
    /// The body of a response.
    type Response;
    /// The description of the operation.
    const OPERATION: &'static Operation;
}

/// Marks a response body that is a plain text stream instead of JSON.
#[derive(Debug, Clone, Copy)]
pub struct Text;

/// The query parameter of operations that allow stale reads.
pub(crate) const STALE: (&str, &str) = (
    "stale",
    "`true` to allow a stale read from any server's local state; the `icefield-stale` header then reports its age. By default, \
     reads are linearizable and include all acknowledged writes.",
);

/// Declares an operation that reads something.
pub(crate) const fn get(id: &'static str, path: &'static str, access: Access, kind: RequestKind) -> Operation {
    declare(Method::GET, id, path, access, kind, false)
}

/// Declares an operation that changes the replicated state, unless [`Operation::read_only`] follows.
pub(crate) const fn post(id: &'static str, path: &'static str, access: Access, kind: RequestKind) -> Operation {
    declare(Method::POST, id, path, access, kind, true)
}

/// Declares an operation that removes something from the replicated state.
pub(crate) const fn delete(id: &'static str, path: &'static str, access: Access, kind: RequestKind) -> Operation {
    declare(Method::DELETE, id, path, access, kind, true)
}

const fn declare(
    method: Method,
    id: &'static str,
    path: &'static str,
    access: Access,
    kind: RequestKind,
    is_write: bool,
) -> Operation {
    Operation {
        id,
        method,
        path,
        summary: "",
        access,
        kind,
        body: BodySize::Small,
        is_write,
        is_local: false,
        is_relayed: false,
        is_duplex: false,
        work: Duration::ZERO,
        query: &[],
        request: None,
        response: None,
    }
}

/// Optional settings.
impl Operation {
    pub(crate) const fn query(mut self, query: &'static [(&'static str, &'static str)]) -> Self {
        self.query = query;
        self
    }

    pub(crate) const fn body(mut self, body: BodySize) -> Self {
        self.body = body;
        self
    }

    /// Sets the maximum processing time, in seconds.
    pub(crate) const fn max_duration_secs(mut self, seconds: u64) -> Self {
        self.work = Duration::from_secs(seconds);
        self
    }

    /// Declares that each server responds to its connected agents itself.
    pub(crate) const fn relayed(mut self) -> Self {
        self.is_relayed = true;
        self
    }

    /// Declares that the request body keeps streaming while the response is sent.
    pub(crate) const fn duplex(mut self) -> Self {
        self.is_duplex = true;
        self
    }

    /// Declares that requests are never forwarded to the leader.
    pub(crate) const fn local(mut self) -> Self {
        self.is_local = true;
        self
    }

    /// Declares that the operation leaves the replicated state as it is, so that its requests need no idempotency key.
    pub(crate) const fn read_only(mut self) -> Self {
        self.is_write = false;
        self
    }

    pub(crate) const fn describe(
        mut self,
        summary: &'static str,
        request: Option<BodySchema>,
        response: Option<BodySchema>,
    ) -> Self {
        self.summary = summary.trim_ascii();
        self.request = request;
        self.response = response;
        self
    }
}

impl Operation {
    /// Returns the kind of a request with this query. A read that waits for a change is a watch.
    pub fn kind_of(&self, query: Option<&str>) -> RequestKind {
        let waits = || query.is_some_and(|query| query.split('&').any(|part| part.starts_with("after=")));
        match self.kind {
            RequestKind::Read if waits() => RequestKind::Watch,
            kind => kind,
        }
    }

    /// Returns true if the operation allows stale reads (`stale=true`).
    pub fn allows_stale_reads(&self) -> bool {
        self.query.iter().any(|(name, _)| *name == STALE.0)
    }
}

#[cfg(test)]
mod tests {
    use crate::operations::*;
    use crate::{Access, RequestKind, TypedOperation};

    fn kind<O: TypedOperation>(_: O, query: &str) -> RequestKind {
        O::OPERATION.kind_of(Some(query))
    }

    #[test]
    fn every_operation_has_its_kind() {
        assert_eq!(GetStatus::OPERATION.kind_of(None), RequestKind::Read);
        assert_eq!(kind(GetStatus, "after=7&wait=1000"), RequestKind::Watch);
        assert_eq!(kind(ListEvents, "wait=1000&after=7"), RequestKind::Watch);
        assert_eq!(kind(GetNodeConfig, "after=7"), RequestKind::NodeConfig);
        assert_eq!(kind(GetAllEndpoints, "after=7&epoch=1"), RequestKind::NodeConfig);
        assert_eq!(kind(GetEndpoints, "after=7"), RequestKind::Watch);
        assert_eq!(kind(ExplainService, ""), RequestKind::Compute);
        assert_eq!(kind(GetDrainReport, ""), RequestKind::Compute);
        assert_eq!(kind(GetLogs, ""), RequestKind::Stream);
        assert_eq!(kind(SendHeartbeat, ""), RequestKind::Heartbeat);
        assert_eq!(kind(ControlNode, ""), RequestKind::Write);
        assert_eq!(kind(Apply, ""), RequestKind::Compute);
        assert_eq!(kind(AddNote, ""), RequestKind::Write);
        assert_eq!(kind(RemoveServer, ""), RequestKind::Write);
    }

    #[test]
    fn entries_are_consistent() {
        for operation in OPERATIONS {
            let like = |other: &&&crate::Operation| {
                other.id == operation.id || (other.path == operation.path && other.method == operation.method)
            };
            assert_eq!(OPERATIONS.iter().filter(like).count(), 1, "{} is there twice", operation.id);
            let is_of_node = matches!(operation.access, Access::Node | Access::NodeOrAdmin);
            assert!(!is_of_node || operation.parameter("node", operation.path).is_some(), "{}", operation.id);
            assert!(!operation.summary.is_empty() && operation.summary.ends_with('.'), "{}", operation.id);
        }
    }
}
