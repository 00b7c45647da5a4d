use std::collections::BTreeMap;

use icefield_spec::{CLOCK_LABEL, Condition};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, positional};

const MIN: ParameterDoc = positional("min", "3", "The lowest allowed number.");
const MAX: ParameterDoc = positional("max", "7", "The highest allowed number.");

pub(crate) static EXISTS: Function = Function {
    doc: FunctionDoc {
        name: "exists",
        summary: "Matches nodes that have the label, with any value. For use in require.",
        parameters: &[],
        example: "require = {\"disk\": exists()}",
    },
    call: |_| Outcome::Component(Component::Condition(Condition { exists: Some(true), ..Condition::default() })),
};

pub(crate) static ABSENT: Function = Function {
    doc: FunctionDoc {
        name: "absent",
        summary: "Matches nodes that do not have the label. For use in require.",
        parameters: &[],
        example: "require = {\"old\": absent()}",
    },
    call: |_| Outcome::Component(Component::Condition(Condition { exists: Some(false), ..Condition::default() })),
};

pub(crate) static NOT_IN: Function = Function {
    doc: FunctionDoc {
        name: "not_in",
        summary: "Matches nodes where the label is absent or has none of these values. For use in require.",
        parameters: &[positional("values", "[\"c\"]", "The label values to exclude.")],
        example: "require = {\"zone\": not_in([\"c\"])}",
    },
    call: |call| {
        let values = call.field("values", |arg| arg.items(|item| item.text()));
        let condition = values.map(|none_of| Condition { none_of, ..Condition::default() });
        Outcome::component(condition.map(Component::Condition))
    },
};

pub(crate) static AT_LEAST: Function = Function {
    doc: FunctionDoc {
        name: "at_least",
        summary: "Matches nodes where the label is an integer of at least min. For use in require.",
        parameters: &[MIN],
        example: "require = {\"generation\": at_least(3)}",
    },
    call: |call| {
        let at_least = number(call, "min");
        let condition = at_least.map(|_| Condition { at_least, ..Condition::default() });
        Outcome::component(condition.map(Component::Condition))
    },
};

pub(crate) static AT_MOST: Function = Function {
    doc: FunctionDoc {
        name: "at_most",
        summary: "Matches nodes where the label is an integer of at most max. For use in require. For \"clock\", max is the clock's error \
         bound: \"1ms\", \"200us\" or another value of the 1-2-5 series.",
        parameters: &[MAX],
        example: "require = {\"generation\": at_most(7)}",
    },
    call: |call| {
        if call.given("max").and_then(|max| max.unpack_str()).is_some_and(|max| max.ends_with('s')) {
            return Outcome::component(call.field("max", |arg| arg.nanos()).map(Component::ClockError));
        }
        let at_most = number(call, "max");
        let condition = at_most.map(|_| Condition { at_most, ..Condition::default() });
        Outcome::component(condition.map(Component::Condition))
    },
};

pub(crate) static BETWEEN: Function = Function {
    doc: FunctionDoc {
        name: "between",
        summary: "Matches nodes where the label is an integer from min to max, inclusive. For use in require.",
        parameters: &[MIN, MAX],
        example: "require = {\"generation\": between(3, 7)}",
    },
    call: |call| {
        let at_least = number(call, "min");
        let at_most = number(call, "max");
        let condition = at_least.zip(at_most).map(|_| Condition { at_least, at_most, ..Condition::default() });
        Outcome::component(condition.map(Component::Condition))
    },
};

fn number(call: &mut Call<'_, '_>, name: &'static str) -> Option<i64> {
    call.field(name, |arg| arg.integer(i64::MIN, i64::MAX))
}

/// Reads the argument `require` of a service.
pub(super) fn require(arg: &Arg<'_, '_>) -> Option<BTreeMap<String, Condition>> {
    Some(arg.entries(condition)?.into_iter().map(|(_, labelled)| labelled).collect())
}

/// Reads the condition on `label`. Returns it with the label of the spec, which differs for clocks.
fn condition(label: &str, arg: &Arg<'_, '_>) -> Option<(String, Condition)> {
    if let Some(one) = arg.value().unpack_str() {
        return Some((label.to_owned(), Condition::one_of([one])));
    }
    if arg.is_list() {
        return arg.items(|item| item.text()).map(|values| (label.to_owned(), Condition::one_of(values)));
    }
    if let Some(help) = arg.add_quotes_hint() {
        return arg.mismatch("a string, a list of strings or a condition", Some(help));
    }
    let expected = "a string, a list of strings, exists(), absent(), not_in(), at_least(), at_most() or between()";
    let is_condition = |component: &Component| matches!(component, Component::Condition(_) | Component::ClockError(_));
    match arg.component(expected, |component| Some(component).filter(is_condition))? {
        Component::Condition(condition) => Some((label.to_owned(), condition)),
        Component::ClockError(max) if label == "clock" => {
            Some((CLOCK_LABEL.to_owned(), Condition { at_most: max.get().try_into().ok(), ..Condition::default() }))
        }
        _ => arg.reject(
            format!("label {label:?} cannot be compared with a duration"),
            "did you mean \"clock\"?".to_owned(),
        ),
    }
}
