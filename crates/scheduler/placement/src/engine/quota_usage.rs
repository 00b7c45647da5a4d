/// The number of a namespace's placed replicas, and the resources that they need together.
#[derive(Debug, Clone, Default)]
pub(crate) struct QuotaUsage {
    pub(crate) replicas: u64,
    pub(crate) amounts: Vec<i128>,
}
