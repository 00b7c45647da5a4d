//! The messages of earlier releases, for the events whose words have changed since.
//!
//! Servers of earlier releases store events in words. While one of them may be in the group, this release stores the
//! same words, so that all servers hold the same state.

use std::fmt::Display;

use icefield_api::{RotationPhase, RunCause};

use super::{
    EventDetails, JobEvent, NodeEvent, RebalanceEvent, RolloutEvent, SecretEvent, SystemEvent, TrustEvent, UntieReason,
    VolumeEvent, because,
};
use crate::state::Shortlist;

/// Returns the message that earlier releases store for an event.
pub(super) fn message(event: &EventDetails) -> String {
    let earlier = match event {
        EventDetails::Rollout { event, .. } => rollout(event),
        EventDetails::System { event, .. } => system(event),
        EventDetails::Node { event: NodeEvent::AgentRestarted, .. } => Some("its agent was started anew".into()),
        EventDetails::Volume(event) => volume(event),
        EventDetails::Rebalance(RebalanceEvent::Done { done, moves }) if done != moves => {
            Some(format!("done: {done} of {moves} moves; the others had become needless"))
        }
        EventDetails::Job { event: JobEvent::Begun { run, cause: RunCause::Schedule, .. }, .. } => {
            Some(format!("run {run} begins: its time has come"))
        }
        EventDetails::Trust(event) => trust(event),
        EventDetails::Secret(event) => secret(event),
        _ => None,
    };
    earlier.unwrap_or_else(|| event.message())
}

fn rollout(event: &RolloutEvent) -> Option<String> {
    Some(match event {
        RolloutEvent::Begun => "rollout begins: what it comes after is ready".into(),
        RolloutEvent::Held { wait: Some(time) } => format!("rollout held for {time}: what was tried does well"),
        RolloutEvent::Held { wait: None } => "rollout held until someone confirms: what was tried does well".into(),
        RolloutEvent::Continued => "rollout goes on: what was tried does well".into(),
        _ => return None,
    })
}

fn system(event: &SystemEvent) -> Option<String> {
    match event {
        SystemEvent::Proven { system, uncordoned } => {
            let again = if *uncordoned { "; it takes replicas again" } else { "" };
            Some(format!("runs {} and does well{again}", system.short()))
        }
        SystemEvent::Failed { system, reason } => {
            Some(format!("could not come to {}{}", system.short(), because(reason)))
        }
        _ => None,
    }
}

fn volume(event: &VolumeEvent) -> Option<String> {
    let VolumeEvent::Untied { node, reason, .. } = event else { return None };
    let reason = match reason {
        UntieReason::NodeUndeclared => format!("{node} is declared no more"),
        UntieReason::ServiceGone => "the service is gone".into(),
        UntieReason::ScaledDown { replicas } => format!("scaled down to {replicas}"),
        UntieReason::ServiceWithoutVolumes => "the service has no volumes any more".into(),
        UntieReason::JobWithoutVolumes => "the job has no volumes any more".into(),
    };
    Some(format!("its volumes tie it to {node} no longer: {reason}"))
}

fn trust(event: &TrustEvent) -> Option<String> {
    Some(match event {
        TrustEvent::Adopted { .. } => "has issued itself a certificate, having the state".into(),
        TrustEvent::Revoked { .. } => "its certificates are good no more".into(),
        TrustEvent::UserRotated { .. } => "there is a new one".into(),
        TrustEvent::RotationAdvanced { phase, without } => {
            let done = match phase {
                RotationPhase::Spreading => "the new one issues certificates; every machine renews its own",
                RotationPhase::Renewing => "the old one is trusted no more",
            };
            match without.is_empty() {
                true => done.into(),
                false => format!("{done}, without waiting for {}", list(without)),
            }
        }
        _ => return None,
    })
}

fn secret(event: &SecretEvent) -> Option<String> {
    match event {
        SecretEvent::Set { version, now, later, .. } => {
            let of = |what: &str, names| match Shortlist::is_empty(names) {
                true => String::new(),
                false => format!("; {what} {}", list(names)),
            };
            let now = of("taken up by", now);
            let later = of("not before the next apply by", later);
            Some(format!("set: version {version}{now}{later}"))
        }
        SecretEvent::KeyReplaced => Some("a new one is used: a server that has the one before is gone".into()),
        _ => None,
    }
}

fn list<T: Display>(items: &Shortlist<T>) -> String {
    let mut shown: Vec<String> = items.first.iter().map(ToString::to_string).collect();
    if items.more > 0 {
        shown.push(format!("{} more", items.more));
    }
    shown.join(", ")
}
