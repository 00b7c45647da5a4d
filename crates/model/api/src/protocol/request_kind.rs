/// A class of requests with its own concurrency limit, so that no class can starve another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// Agent heartbeats. They are shed last, because a node that misses heartbeats loses its replicas.
    Heartbeat,
    /// Agent long polls for node configs and endpoints, and closure peer lookups. They scale with the fleet, and each is cheap.
    NodeConfig,
    /// Long polls of users and API clients, including a [`Self::Read`] that blocks.
    Watch,
    /// Reads of existing data. Each may hold a copy of the whole status until its client has received it.
    Read,
    /// Small writes.
    Write,
    /// Requests that need placement: plans, applies, scales, explanations, better layouts. Their handlers may block.
    Compute,
    /// Log streams.
    Stream,
    /// Sessions with running replicas. Their bodies go in both directions until one side ends the session.
    Session,
    /// Requests of restic on a node for a backup repository. Their bodies are streamed.
    Backup,
}

impl RequestKind {
    /// Every kind.
    pub const ALL: [Self; 9] = [
        Self::Heartbeat,
        Self::NodeConfig,
        Self::Watch,
        Self::Read,
        Self::Write,
        Self::Compute,
        Self::Stream,
        Self::Session,
        Self::Backup,
    ];
}

/// A class of request bodies. Servers limit the size of the bodies in each class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodySize {
    /// A small JSON body.
    Small,
    /// An agent's report about all its replicas.
    Heartbeat,
    /// A file chunk.
    Part,
    /// A body that declares something, such as a spec or a layout.
    Large,
}
