use icefield_spec::ReplicaIndex;

/// Defines ID types for interned names. They index the state's vectors.
macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) struct $name(pub(crate) u32);

        impl $name {
            pub(crate) const fn new(position: usize) -> Self {
                Self(position as u32)
            }

            pub(crate) const fn at(self) -> usize {
                self.0 as usize
            }
        }
    )*};
}

ids! {
    /// A node, which may be known only by name.
    NodeId,
    /// A label that a rule mentions.
    LabelId,
    /// A domain: all nodes with the same value of a label.
    DomainId,
    /// A service, which may be known only by name.
    ServiceId,
    /// A resource that nodes have an amount of.
    ResourceId,
    /// A namespace that has a quota.
    QuotaId,
}

impl ResourceId {
    pub(crate) const CPU: Self = Self(0);
    pub(crate) const MEMORY: Self = Self(1);
}

/// A replica that is or was desired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaKey {
    pub(crate) service: ServiceId,
    pub(crate) index: ReplicaIndex,
}
