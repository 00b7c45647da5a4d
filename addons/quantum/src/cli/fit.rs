//! Sizes a run: filters candidate shapes by free node memory, then checks the rest with a server-side plan.

use icefield::render::count;
use icefield::{CommandError, connect};
use icefield_api::{NodeState, NodeStatus, Status, UnplacedReason};
use icefield_client::Client;
use icefield_command::client::applied_spec;
use icefield_spec::{Bytes, Name};

use super::declare::{Draft, Locality, Shape, is_run};
use super::render::memory;
use crate::{ControlFlow, Method, Task};

/// Topology labels, from narrowest to widest.
const LOCALITY_LABELS: [&str; 2] = ["rack", "zone"];

struct ShapeSearch<'a> {
    client: &'a Client,
    draft: &'a Draft,
    task: &'a Task,
    nodes: Vec<NodeStatus>,
    /// The labels to try in turn; `None` stands for any nodes.
    labels: Vec<Option<String>>,
    /// True if the locality label is a hard requirement.
    is_label_required: bool,
    /// The namespace's memory quota. The servers reject a larger replica without planning.
    quota: Option<Bytes>,
    /// The rules that have rejected the first shape that was planned.
    unplaced_reasons: Vec<UnplacedReason>,
}

/// Returns the shape with the fewest and nearest replicas that the cluster has capacity for, and the node of each replica.
pub(super) async fn choose(
    client: &Client,
    draft: &Draft,
    task: &Task,
    replicas: Option<u32>,
    within: Option<&str>,
) -> Result<(Shape, Vec<Name>), CommandError> {
    let qubits = task.program().qubits;
    let most = task.replica_counts(qubits).last().unwrap_or(1);
    if replicas.is_some_and(|replicas| replicas > most) {
        let reason = match task.method() {
            Method::Statevector if task.program().flow == ControlFlow::Dynamic => {
                "a program with `while` or computations on measured bits runs on one replica".to_owned()
            }
            Method::Statevector => {
                format!("{} can be split over at most {}", count(qubits as u64, "qubit"), count(most.into(), "replica"))
            }
            other => format!("the method {other} runs on one replica; only --method statevector is split"),
        };
        return Err(CommandError::new(reason));
    }
    let Status { mut nodes, reservations, .. } = client.status(None, connect::NO_WAIT).await?;
    nodes.retain(|node| node.state == NodeState::Ready);
    let labels = match within {
        Some(label) => vec![Some(label.to_owned())],
        None => {
            let known =
                LOCALITY_LABELS.into_iter().filter(|label| nodes.iter().any(|node| node.labels.contains_key(*label)));
            known.map(|label| Some(label.to_owned())).chain([None]).collect()
        }
    };
    let spec = applied_spec(client).await?;
    let quota = draft.name.namespace().and_then(|namespace| spec.namespaces.get(namespace)?.memory);
    let mut fitting = ShapeSearch {
        client,
        draft,
        task,
        nodes,
        labels,
        is_label_required: within.is_some(),
        quota,
        unplaced_reasons: Vec::new(),
    };
    let counts = task.replica_counts(qubits).filter(|count| replicas.is_none_or(|replicas| replicas == *count));
    match fitting.first(qubits, counts).await? {
        Some(found) => Ok(found),
        None => {
            let mut error = fitting.capacity_error(replicas).await?;
            if spec.services.keys().any(|name| is_run(&spec, name)) {
                error = error.hint(
                    "other runs hold their resources until their results are fetched; see `icefield quantum list`",
                );
            }
            if !reservations.is_empty() {
                error = error.hint("some capacity is reserved for forecast load; see `icefield status`");
            }
            Err(error)
        }
    }
}

impl ShapeSearch<'_> {
    /// Returns the first shape with one of `counts` replicas that has capacity, if the circuit had `qubits` qubits.
    async fn first(
        &mut self,
        qubits: usize,
        counts: impl Iterator<Item = u32>,
    ) -> Result<Option<(Shape, Vec<Name>)>, CommandError> {
        for replicas in counts {
            let Ok(bytes) = u64::try_from(self.task.memory(qubits, replicas).min(1 << 100).next_multiple_of(1 << 20))
            else {
                continue;
            };
            let room = |node: &NodeStatus| node.memory.get().saturating_sub(node.memory_used.get()) / bytes;
            if self.nodes.iter().map(room).sum::<u64>() < u64::from(replicas)
                || self.quota.is_some_and(|quota| bytes > quota.get())
            {
                continue;
            }
            let labels = if replicas == 1 { vec![None] } else { self.labels.clone() };
            let last = labels.len() - 1;
            for (at, within) in labels.into_iter().enumerate() {
                let shape = Shape {
                    replicas,
                    memory: Bytes::new(bytes),
                    locality: within.clone().map_or(Locality::Anywhere, Locality::Within),
                };
                let nodes = match self.plan(&shape).await? {
                    Ok(nodes) => nodes,
                    Err(reasons) => {
                        if self.unplaced_reasons.is_empty() && at == last {
                            self.unplaced_reasons = reasons;
                        }
                        continue;
                    }
                };
                let Some(label) = within else { return Ok(Some((shape, nodes))) };
                if self.is_label_required {
                    return Ok(Some((shape, nodes)));
                }
                // On a single node, no checkpoint would outlive it.
                let first = self
                    .nodes
                    .iter()
                    .find(|own| nodes.first() == Some(&own.name) && nodes.iter().any(|node| *node != own.name));
                let Some(value) = first.and_then(|node| node.labels.get(&label)).cloned() else { continue };
                let shape = Shape { locality: Locality::Preferred(label, value), ..shape };
                if let Ok(nodes) = self.plan(&shape).await? {
                    return Ok(Some((shape, nodes)));
                }
            }
        }
        Ok(None)
    }

    /// Asks the servers for the node of each replica of a shape, or for the reasons why there is none.
    async fn plan(&self, shape: &Shape) -> Result<Result<Vec<Name>, Vec<UnplacedReason>>, CommandError> {
        let mut plan = self.client.plan(&self.draft.request(shape)?).await?;
        Ok(match plan.unplaced.into_iter().find(|replica| replica.service == self.draft.name) {
            Some(unplaced) => Err(unplaced.reasons),
            None => Ok(plan.placement.remove(&self.draft.name).unwrap_or_default().into_values().collect()),
        })
    }

    /// Explains that the circuit does not fit, and finds the maximum number of qubits that would.
    async fn capacity_error(mut self, replicas: Option<u32>) -> Result<CommandError, CommandError> {
        let task = self.task;
        let unplaced_reasons = std::mem::take(&mut self.unplaced_reasons);
        let qubits = task.program().qubits;
        let mut fits = 0;
        let mut too_many = qubits + usize::from(replicas.is_some());
        while too_many - fits > 1 {
            let middle = fits.midpoint(too_many);
            match self.first(middle, task.replica_counts(middle)).await? {
                Some(_) => fits = middle,
                None => too_many = middle,
            }
        }
        let free = self.nodes.iter().map(|node| u128::from(node.memory.get().saturating_sub(node.memory_used.get())));
        let on = replicas.map_or_else(|| "this cluster".to_owned(), |replicas| count(replicas.into(), "replica"));
        let mut error =
            CommandError::new(format!("a circuit of {} does not fit on {on}", count(qubits as u64, "qubit"))).cause(
                format!(
                    "the method {} needs {}, but the nodes have {} free in total",
                    task.method(),
                    memory(task.memory(qubits, 1)),
                    memory(free.sum()),
                ),
            );
        if let Some(quota) = self.quota {
            error = error.cause(format!("the quota of your namespace is {}", memory(quota.get().into())));
        }
        for UnplacedReason { rule, nodes, .. } in unplaced_reasons {
            error = error.cause(format!("{rule} rules out {}", count(nodes, "node")));
        }
        Ok(match (fits, task.method()) {
            (0, Method::Mps | Method::TensorNetwork | Method::Sparse) => error.hint("lower --memory or --cpu"),
            (0, _) => error.hint("no capacity for any circuit; lower --cpu, or free up resources"),
            _ if fits == qubits => error.hint("the circuit fits without --replicas"),
            (_, Method::Statevector) => error
                .cause(format!("{} would fit", count(fits as u64, "qubit")))
                .hint("a circuit with little entanglement may run with --method mps"),
            _ => error.cause(format!("{} would fit", count(fits as u64, "qubit"))),
        })
    }
}
