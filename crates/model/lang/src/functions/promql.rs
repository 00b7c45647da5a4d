use icefield_spec::{CanaryCheck, Level, Query, QueryTarget};
use serde_json::Number;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};

/// The arguments of `promql()`. Which of them apply depends on where it is used.
#[derive(Debug, Clone)]
pub(crate) struct Promql {
    query: Query,
    per_replica: Option<Level>,
    min: Option<Number>,
    max: Option<Number>,
}

pub(crate) static PROMQL: Function = Function {
    doc: FunctionDoc {
        name: "promql",
        summary: "A query for the Prometheus of telemetry(): a target of auto(), or a check in the analysis of canary(). While its data \
                  is missing or stale, the replica count or the rollout holds.",
        parameters: &[
            positional(
                "query",
                "\"sum(jobs_waiting)\"",
                "An expression whose result is one number. $revision stands for the service's newest revision.",
            ),
            optional("per_replica", "10", "None", "For auto(): the part of the result that one replica can handle."),
            optional("min", "0.99", "None", "For canary(): the lowest result that passes."),
            optional("max", "1.5", "None", "For canary(): the highest result that passes."),
            optional(
                "max_age",
                "\"5m\"",
                "\"2m\"",
                "The age at which the newest sample of a selector in the query is stale.",
            ),
        ],
        example: "target = {\"backlog\": promql(\"sum(jobs_waiting)\", per_replica = 10)}",
    },
    call: |call| {
        let promql = call.field("query", |arg| arg.text());
        let per_replica = call.field("per_replica", super::auto::level);
        let min = call.field("min", number);
        let max = call.field("max", number);
        let max_age = call.field_or("max_age", Query::MAX_AGE, |arg| arg.millis());
        let component =
            |promql| Component::Promql(Box::new(Promql { query: Query { promql, max_age }, per_replica, min, max }));
        Outcome::component(call.if_valid(promql).map(component))
    },
};

/// Reads `promql()` as an autoscaling target.
pub(super) fn target(arg: &Arg<'_, '_>) -> Option<QueryTarget> {
    match promql(arg)? {
        Promql { query, per_replica: Some(per_replica), min: None, max: None } => {
            Some(QueryTarget { query, per_replica })
        }
        _ => arg.reject(
            "a query in auto() takes per_replica, and neither min nor max",
            "write promql(\"…\", per_replica = 10)".to_owned(),
        ),
    }
}

/// Reads `promql()` as a check of a canary.
pub(super) fn check(arg: &Arg<'_, '_>) -> Option<CanaryCheck> {
    match promql(arg)? {
        Promql { query, per_replica: None, min, max } => Some(CanaryCheck { query, min, max }),
        _ => arg.reject(
            "a query in canary() takes min or max, not per_replica",
            "write promql(\"…\", max = 0.01)".to_owned(),
        ),
    }
}

fn promql(arg: &Arg<'_, '_>) -> Option<Promql> {
    arg.component("a call to promql()", |component| match component {
        Component::Promql(promql) => Some(*promql),
        _ => None,
    })
}

fn number(arg: &Arg<'_, '_>) -> Option<Number> {
    arg.json()?.as_f64().and_then(Number::from_f64).or_else(|| arg.mismatch("a number such as 0.01", None))
}
