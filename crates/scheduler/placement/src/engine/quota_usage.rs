/// A namespace's quota usage: its placed replicas and their total resource requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct QuotaUsage {
    pub(crate) replicas: u64,
    pub(crate) amounts: Vec<i128>,
}
