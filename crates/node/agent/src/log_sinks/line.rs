use icefield_plan::ReplicaId;

/// A line of a replica's output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogLine {
    pub(super) replica: ReplicaId,
    /// The time in nanoseconds since 1970. The log knows milliseconds. The rest keeps lines in order, and equal lines apart, which
    /// Loki would take for one.
    pub(super) nanos: u64,
    pub(super) text: String,
}

impl LogLine {
    /// Returns the namespace of its service.
    pub(super) fn namespace(&self) -> Option<&str> {
        self.replica.service.namespace()
    }
}
