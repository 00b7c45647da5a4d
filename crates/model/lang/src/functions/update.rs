use std::collections::BTreeMap;

use icefield_spec::{CanaryCheck, Millis, Name, Share, Strategy, Update, Wait};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, optional};
use crate::report::Report;

const MAX_UNAVAILABLE: ParameterDoc = optional(
    "max_unavailable",
    "1",
    "…",
    "The number of replicas that the update may take down at once; by default one. It can be 0 only with max_surge.",
);
const MAX_SURGE: ParameterDoc = optional(
    "max_surge",
    "1",
    "…",
    "The number of extra replicas during the update, so that new ones serve before old ones are stopped; by default none.",
);
const HEALTHY_FOR: ParameterDoc = optional(
    "healthy_for",
    "\"5s\"",
    "None",
    "How long a new replica must stay healthy to count as available. Defaults to ten seconds for the first replica and one second \
     for the rest.",
);
const DEADLINE: ParameterDoc = optional(
    "deadline",
    "\"2m\"",
    "None",
    "The progress deadline: the update fails if a step takes longer. Defaults to one minute, or more if the health check's grace, \
     stop_grace, healthy_for or boot_timeout require it.",
);
const ROLLBACK: ParameterDoc =
    optional("rollback", "True", "True", "True to roll back to the last good revision if the update fails.");
const MANUAL_PROMOTION: ParameterDoc =
    optional("manual_promotion", "True", "False", "Wait for `icefield rollout promote` instead of bake_time.");

pub(crate) static ROLLING: Function = Function {
    doc: FunctionDoc {
        name: "rolling",
        summary: "Updates a few replicas at a time, waiting for each to become healthy. Without max_unavailable and max_surge, a stateless \
         service surges by one replica if capacity allows.",
        parameters: &[MAX_UNAVAILABLE, MAX_SURGE, HEALTHY_FOR, DEADLINE, ROLLBACK],
        example: "update = rolling(max_unavailable = 0, max_surge = 1, healthy_for = \"5s\")",
    },
    call: |call| {
        let is_given = |name| call.given(name).is_some_and(|value| !value.is_none());
        let prefer_surge = !is_given("max_unavailable") && !is_given("max_surge");
        let update = Update { prefer_surge, ..rolling(call, Strategy::Rolling) };
        outcome(call, update)
    },
};

pub(crate) static CANARY: Function = Function {
    doc: FunctionDoc {
        name: "canary",
        summary: "Updates a few canary replicas first. If they stay healthy, the rest follow in a rolling update.",
        parameters: &[
            optional("count", "1", "1", "The number of replicas to update first."),
            optional("percent", "10", "None", "The percentage to update first, instead of a number; at least one."),
            optional(
                "bake_time",
                "\"10m\"",
                "\"30s\"",
                "How long the canaries must stay healthy before the rollout continues.",
            ),
            optional(
                "traffic",
                "5",
                "None",
                "The percentage of requests that gateways and the mesh send to the canaries; by default the same share as any \
                 replica.",
            ),
            optional(
                "analysis",
                "{\"errors\": promql(\"sum(rate(errors_total[1m]))\", max = 1)}",
                "{}",
                "Named promql() checks that run while the canaries bake. Three violations fail the rollout; missing data holds it.",
            ),
            MANUAL_PROMOTION,
            MAX_UNAVAILABLE,
            MAX_SURGE,
            HEALTHY_FOR,
            DEADLINE,
            ROLLBACK,
        ],
        example: "update = canary(percent = 10, bake_time = \"10m\")",
    },
    call: |call| {
        const DEFAULT_BAKE_TIME: Millis = Millis::new(30_000);
        let count = call.field("count", |arg| arg.integer(1, i64::from(u32::MAX)));
        let percent = call.field("percent", |arg| arg.integer(1, 100));
        if count.is_some() && percent.is_some() {
            report_conflict(call, "percent", "count and percent are mutually exclusive");
        }
        let share = percent.map(Share::Percent).or(count.map(Share::Count)).unwrap_or(Share::Count(1));
        let wait = wait(call, DEFAULT_BAKE_TIME);
        let traffic = call.field("traffic", |arg| arg.integer(0, 100));
        let analysis = call.field_or("analysis", BTreeMap::new(), analysis);
        let update = Update { traffic, analysis, ..rolling(call, Strategy::Canary { share, wait }) };
        outcome(call, update)
    },
};

pub(crate) static BLUE_GREEN: Function = Function {
    doc: FunctionDoc {
        name: "blue_green",
        summary: "Starts a full set of new replicas alongside the old ones, and switches service discovery once all are ready.",
        parameters: &[
            optional(
                "bake_time",
                "\"10m\"",
                "\"0s\"",
                "How long the new replicas must stay healthy before traffic switches to them.",
            ),
            MANUAL_PROMOTION,
            optional(
                "scale_down_delay",
                "\"5m\"",
                "\"10s\"",
                "How long the old replicas keep running after traffic switches, to allow an instant rollback.",
            ),
            HEALTHY_FOR,
            DEADLINE,
            ROLLBACK,
        ],
        example: "update = blue_green(manual_promotion = True, scale_down_delay = \"5m\")",
    },
    call: |call| {
        const DEFAULT_SCALE_DOWN_DELAY: Millis = Millis::new(10_000);
        let wait = wait(call, Millis::default());
        let keep = call.field_or("scale_down_delay", DEFAULT_SCALE_DOWN_DELAY, |arg| arg.millis());
        let update = steps(call, Update { kind: Strategy::BlueGreen { wait, keep }, ..Update::default() });
        outcome(call, update)
    },
};

fn outcome<'v>(call: &Call<'_, 'v>, update: Update) -> Outcome<'v> {
    let has_deadline = call.given("deadline").is_some_and(|deadline| !deadline.is_none());
    Outcome::component(call.broken.is_empty().then_some(Component::Update { update, has_deadline }))
}

/// Reads the arguments of strategies that replace a few replicas at a time.
fn rolling(call: &mut Call<'_, '_>, kind: Strategy) -> Update {
    let default = Update::default();
    let count = |call: &mut Call<'_, '_>, name, default| {
        call.field_or(name, default, |arg| arg.integer(0, i64::from(u32::MAX)))
    };
    let max_unavailable = count(call, "max_unavailable", default.max_unavailable);
    let max_surge = count(call, "max_surge", default.max_surge);
    steps(call, Update { kind, max_unavailable, max_surge, ..default })
}

/// Reads the arguments that all strategies have.
fn steps(call: &mut Call<'_, '_>, update: Update) -> Update {
    let healthy_for = call.field("healthy_for", |arg| arg.millis());
    let deadline = call.field_or("deadline", update.deadline, |arg| arg.millis());
    Update {
        healthy_for: healthy_for.unwrap_or(update.healthy_for),
        // Only a default, which must not contradict a time that the file names.
        first_healthy_for: match healthy_for {
            Some(_) => Millis::default(),
            None => update.first_healthy_for.min(Millis::new(deadline.get() / 2)),
        },
        deadline,
        rollback: call.field_or("rollback", update.rollback, |arg| arg.flag()),
        ..update
    }
}

fn analysis(arg: &Arg<'_, '_>) -> Option<BTreeMap<Name, CanaryCheck>> {
    let checks = arg.entries(|key, value| Some((arg.key(key).as_name(key)?, super::promql::check(value)?)))?;
    Some(checks.into_iter().map(|(_, check)| check).collect())
}

fn wait(call: &mut Call<'_, '_>, default: Millis) -> Wait {
    let hold = call.field("bake_time", |arg| arg.millis());
    let manual_promotion = call.field_or("manual_promotion", false, |arg| arg.flag());
    if manual_promotion && hold.is_some() {
        report_conflict(call, "bake_time", "bake_time and manual_promotion are mutually exclusive");
    }
    if manual_promotion { Wait::Promotion } else { Wait::Hold(hold.unwrap_or(default)) }
}

/// Reports two arguments that exclude each other.
fn report_conflict(call: &mut Call<'_, '_>, name: &'static str, message: &str) {
    call.session.report(Report::new(call.location(call.step(name)), message).help("remove one of the two".to_owned()));
    call.broken.push(name);
}
