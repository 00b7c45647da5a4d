/// A kind of request. Servers limit how many requests of each kind are in progress, so that none keeps another from
/// being served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// Agents' reports. They are the last to be refused, because a node that is not heard from loses its replicas.
    Heartbeat,
    /// Agents that wait for their next plan or for changed endpoints, or ask where to get a closure. There are as many
    /// as there are agents, and each costs little.
    NodeConfig,
    /// People and programs that wait for something to change. A [`Self::Read`] that waits is one.
    Watch,
    /// Reads of existing data. Each may hold a copy of the whole status until its client has received it.
    Read,
    /// Small changes.
    Write,
    /// Requests that need placement: plans, applies, scales, explanations, better layouts. Their handlers may block.
    Compute,
    /// Logs of replicas, as long as somebody reads them.
    Stream,
    /// Sessions with running replicas. Their bodies go in both directions until one side ends the session.
    Session,
}

impl RequestKind {
    /// Every kind.
    pub const ALL: [Self; 8] = [
        Self::Heartbeat,
        Self::NodeConfig,
        Self::Watch,
        Self::Read,
        Self::Write,
        Self::Compute,
        Self::Stream,
        Self::Session,
    ];
}

/// A class of request bodies. Servers limit the size of the bodies in each class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodySize {
    /// A body with a few values.
    Small,
    /// An agent's report about all its replicas.
    Heartbeat,
    /// A part of a file.
    Part,
    /// A body that declares something, such as a spec or a layout.
    Large,
}
