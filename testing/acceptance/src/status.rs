//! The parts of `icefield … --json` that the suite reads.

use serde::Deserialize;

/// The output of `icefield status`.
#[derive(Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) leader: Option<String>,
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    pub(crate) services: Vec<Service>,
    pub(crate) nodes: Vec<Node>,
}

impl Status {
    pub(crate) fn service(&self, name: &str) -> Result<&Service, String> {
        self.services.iter().find(|service| service.name == name).ok_or_else(|| format!("there is no service {name}"))
    }

    /// Fails unless there is a condition of this kind whose message or subject contains `text`.
    pub(crate) fn check_condition(&self, kind: &str, text: &str) -> Result<(), String> {
        let matches = |one: &Condition| one.kind == kind && (one.message.contains(text) || one.subject == text);
        if self.conditions.iter().any(matches) { Ok(()) } else { Err(format!("{:#?}", self.conditions)) }
    }

    /// Fails unless the node is in this state.
    pub(crate) fn check_node(&self, name: &str, expected: &str) -> Result<(), String> {
        match self.nodes.iter().find(|node| node.name == name) {
            Some(node) if node.state == expected => Ok(()),
            other => Err(format!("node {name} is not {expected}: {other:?}")),
        }
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct Condition {
    pub(crate) kind: String,
    pub(crate) subject: String,
    pub(crate) message: String,
    pub(crate) severity: String,
}

impl Condition {
    /// Returns true if it reports a past failure, which may be resolved by now, or that the host delegates no cgroup controllers.
    pub(crate) fn may_remain(&self) -> bool {
        ["rollout-failed", "job-failed", "high-error-rate", "limits-unenforced"].contains(&self.kind.as_str())
    }
}

/// The body of a webhook request.
#[derive(Debug, Deserialize)]
pub(crate) struct Alert {
    pub(crate) firing: Vec<Condition>,
    pub(crate) resolved: Vec<Condition>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) revision: String,
    pub(crate) desired: usize,
    pub(crate) healthy: usize,
    updated: usize,
    rollout: Option<Rollout>,
    pub(crate) replicas: Vec<Replica>,
}

impl Service {
    /// Fails unless exactly so many replicas exist, all healthy and up to date, and no rollout is under way.
    pub(crate) fn check_settled(&self, replicas: usize) -> Result<(), String> {
        let is_over = self.rollout.as_ref().is_none_or(|rollout| ["done", "rolled-back"].contains(&&*rollout.state));
        if is_over && [self.desired, self.healthy, self.updated, self.replicas.len()] == [replicas; 4] {
            return Ok(());
        }
        Err(format!("expected {replicas} settled replicas: {self:?}"))
    }
}

#[derive(Debug, Deserialize)]
struct Rollout {
    state: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Replica {
    pub(crate) node: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Node {
    name: String,
    state: String,
}

/// The output of `icefield cluster member list`.
#[derive(Debug, Deserialize)]
pub(crate) struct Members {
    pub(crate) servers: Vec<Member>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Member {
    pub(crate) api: String,
    pub(crate) voter: bool,
    pub(crate) reachable: bool,
}

/// The output of `icefield events`.
#[derive(Debug, Deserialize)]
pub(crate) struct Events {
    pub(crate) events: Vec<Event>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Event {
    pub(crate) number: u64,
    pub(crate) kind: String,
    pub(crate) subject: String,
}

/// The output of `icefield describe job`.
#[derive(Debug, Deserialize)]
pub(crate) struct JobHistory {
    pub(crate) runs: Vec<JobRun>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct JobRun {
    /// Unix time, in milliseconds.
    pub(crate) requested: u64,
    pub(crate) outcome: Option<String>,
}
