use std::collections::BTreeSet;

use icefield_spec::{Amount, Balance, Percent, Policy, RebalanceRule, RiskPolicy, SoftReserve, SolverChoice};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};
use crate::report::Report;

pub(crate) static PLACEMENT: Function = Function {
    doc: FunctionDoc {
        name: "placement",
        summary: "Sets rules for the placement of all services. It is called at most once.",
        parameters: &[
            optional(
                "transient",
                "[\"disk\"]",
                "[]",
                "Resources that a replica needs on both nodes while it moves from one to the other.",
            ),
            optional(
                "balance",
                "[balance(\"cpu\", \"memory\", \"2GiB\")]",
                "[]",
                "Soft constraint: balance() rules that avoid stranded resources on nodes.",
            ),
            optional(
                "soft_reserve",
                "{\"memory\": 3}",
                "{}",
                "Resources whose node reserve replicas may use, with the cost per core, GiB or item, from 0 to 10000.",
            ),
            optional(
                "risks",
                "\"avoid\"",
                "None",
                "For nodes that show signs of failing: \"report\" them, or also \"avoid\" them with traffic and replicas.",
            ),
            optional(
                "rebalance",
                "\"1h\"",
                "None",
                "The interval of automatic rebalancing, which plans and applies moves and reservations like `icefield cluster rebalance`.",
            ),
            optional(
                "min_gain",
                "25",
                "None",
                "With rebalance: the minimum cost reduction in points, unless the moves free up needed capacity; defaults to 10.",
            ),
            optional(
                "solver",
                "\"auto\"",
                "None",
                "With rebalance: \"search\" (the default), \"bifurcation\", or \"auto\" to run all solvers in parallel.",
            ),
            optional(
                "max_overload",
                "0.5",
                "None",
                "The percentage of the time for which cpu = auto() may leave nodes short of CPU; defaults to 0.1. More saves nodes.",
            ),
        ],
        example: "placement(transient = [\"disk\"], soft_reserve = {\"memory\": 3})",
    },
    call: |call| {
        let transient = call.field_or("transient", Vec::new(), |arg| arg.items(|item| item.text()));
        let policy = Policy {
            transient: BTreeSet::from_iter(transient),
            balance: call.field_or("balance", Vec::new(), |arg| arg.items(balance)),
            soft_reserve: call.field_or("soft_reserve", Vec::new(), soft_reserve),
            risks: call
                .field("risks", |arg| arg.choice(&[("report", RiskPolicy::Report), ("avoid", RiskPolicy::Avoid)])),
            rebalance: rebalance(call),
            max_overload: call.field("max_overload", percent),
        };
        call.session.declarations.borrow_mut().set_policy(call, policy);
        Outcome::Nothing
    },
};

pub(crate) static BALANCE: Function = Function {
    doc: FunctionDoc {
        name: "balance",
        summary: "A soft placement() rule against stranded resources: penalizes free capacity of one resource unless enough of another is \
         free on the same node.",
        parameters: &[
            positional("resource", "\"cpu\"", "The resource that can become stranded."),
            positional(
                "needs",
                "\"memory\"",
                "The second resource, without which free capacity of the first is stranded.",
            ),
            positional(
                "amount",
                "\"2GiB\"",
                "The amount of the second resource to keep free per free core, GiB or item of the first.",
            ),
            optional("weight", "5", "1", "The cost per stranded core, GiB or item, from 0 to 10000."),
        ],
        example: "placement(balance = [balance(\"cpu\", \"memory\", \"2GiB\", weight = 5)])",
    },
    call: |call| {
        let resource = call.field("resource", |arg| arg.text());
        let with = call.field("needs", |arg| arg.text());
        let amount = call.field("amount", |arg| match with.as_deref() {
            Some("cpu") => arg.cpu().map(|cpu| Amount::Count(cpu.millis())),
            Some("memory") => arg.bytes().map(Amount::Bytes),
            _ => arg.amount(),
        });
        let weight = call.field_or("weight", 1, weight);
        let parts = call.if_valid(resource.zip(with).zip(amount));
        Outcome::component(
            parts.map(|((resource, with), amount)| Component::Balance(Balance { resource, with, amount, weight })),
        )
    },
};

fn percent(arg: &Arg<'_, '_>) -> Option<Percent> {
    let Some(number) = arg.json()?.as_f64() else { return arg.mismatch("a percentage such as 0.1", None) };
    Percent::try_from(number).map_or_else(|error| arg.reject(error.to_string(), None), Some)
}

fn weight(arg: &Arg<'_, '_>) -> Option<u32> {
    arg.integer(0, i64::from(Policy::MAX_WEIGHT))
}

fn balance(arg: &Arg<'_, '_>) -> Option<Balance> {
    arg.component("a call to balance(\"cpu\", \"memory\", \"2GiB\")", |component| match component {
        Component::Balance(balance) => Some(balance),
        _ => None,
    })
}

fn soft_reserve(arg: &Arg<'_, '_>) -> Option<Vec<SoftReserve>> {
    let entries = arg.entries(|_, value| weight(value))?;
    Some(entries.into_iter().map(|(resource, weight)| SoftReserve { resource, weight }).collect())
}

/// Reads the rule for rebalancing. Reports settings that are given without it.
fn rebalance(call: &mut Call<'_, '_>) -> Option<RebalanceRule> {
    let interval = call.field("rebalance", |arg| arg.millis());
    let min_gain = call.field("min_gain", |arg| arg.integer(0, 1_000_000));
    let solver = call.field("solver", |arg| arg.choice(&SolverChoice::ALL));
    for (name, _) in [("min_gain", min_gain.is_some()), ("solver", solver.is_some())]
        .into_iter()
        .filter(|own| own.1 && interval.is_none())
    {
        let report = Report::new(call.location(call.step(name)), format!("{name} has no effect without rebalance"));
        call.session.report(report.help("add rebalance = \"1h\"".to_owned()));
    }
    Some(RebalanceRule { interval: interval?, min_gain: min_gain.unwrap_or(10), solver: solver.unwrap_or_default() })
}
