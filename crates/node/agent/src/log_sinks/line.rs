use icefield_plan::ReplicaId;

/// A line of a replica's output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogLine {
    pub(super) replica: ReplicaId,
    /// The Unix time in nanoseconds. Logs have millisecond resolution; the lower digits keep lines ordered, and keep Loki from
    /// deduplicating identical ones.
    pub(super) nanos: u64,
    pub(super) text: String,
}

impl LogLine {
    /// Returns the namespace of its service.
    pub(super) fn namespace(&self) -> Option<&str> {
        self.replica.service.namespace()
    }
}
