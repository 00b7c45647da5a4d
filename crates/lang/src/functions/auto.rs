use std::cell::RefCell;

use icefield_spec::{Autoscale, Level, LoadTarget, Service};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, required};

pub(crate) static AUTO: Function = Function {
    doc: FunctionDoc {
        name: "auto",
        summary: "A number of replicas that follows the load. `icefield forecast` shows what the cluster expects, and why it acts.",
        parameters: &[
            optional("min", "2", "1", "The fewest replicas."),
            required("max", "40", "The most replicas."),
            optional(
                "target",
                "{\"cpu\": 0.7}",
                "{\"cpu\": 0.8}",
                "The load of each replica: \"cpu\" as a share of the service's cpu, \"requests\" a second, \"latency\" of 99 % of them, the \
                 name of an \"slo\", or the value of an own metric such as \"queue_length\". Of several, the one that needs most decides.",
            ),
            optional(
                "hold",
                "\"15m\"",
                "\"5m\"",
                "The longest time for which replicas stay after they were last needed.",
            ),
            optional("day", "\"1h\"", "\"24h\"", "The time after which the load repeats itself."),
            optional(
                "learn",
                "False",
                "True",
                "False for the plain rule alone: no forecasts, and no other rule that would have done better.",
            ),
            optional(
                "mode",
                "\"recommend\"",
                "\"act\"",
                "\"act\" changes the number; \"recommend\" only proposes changes, as events.",
            ),
        ],
        example: "service(\"api\", run = exec([\"./api\"]), replicas = auto(min = 2, max = 40, target = {\"cpu\": 0.7}))",
    },
    call: |call| {
        let number = |arg: &Arg<'_, '_>| arg.whole(1, i64::from(Service::MAX_REPLICAS));
        let (min, max) = (call.field_or("min", 1, number), call.field("max", number));
        let usual = Autoscale::new(min, max.unwrap_or(min));
        let auto = Autoscale {
            target: call.field_or("target", usual.target.clone(), target),
            hold: call.field_or("hold", usual.hold, |arg| arg.millis()),
            day: call.field_or("day", usual.day, |arg| arg.millis()),
            learn: call.field_or("learn", usual.learn, |arg| arg.flag()),
            recommend: call.field_or("mode", false, |arg| arg.choice(&[("act", false), ("recommend", true)])),
            ..usual
        };
        Outcome::Component(Component::Autoscale(Box::new(auto)))
    },
};

fn target(arg: &Arg<'_, '_>) -> Option<LoadTarget> {
    let target = RefCell::new(LoadTarget::default());
    arg.entries(|key, value| {
        let mut target = target.borrow_mut();
        match key {
            "cpu" => target.cpu = Some(level(value)?),
            "requests" => target.requests = Some(level(value)?),
            "latency" => target.latency = Some(value.millis()?),
            "slo" => target.slo = Some(value.name()?),
            "memory" => {
                return value.refuse(
                    "more replicas do not make each one need less memory",
                    "use \"cpu\" or \"requests\"".to_owned(),
                );
            }
            metric => drop(target.metrics.insert(metric.into(), level(value)?)),
        }
        Some(())
    })?;
    Some(target.into_inner())
}

fn level(arg: &Arg<'_, '_>) -> Option<Level> {
    let Some(number) = arg.json()?.as_f64() else { return arg.mismatch("a number such as 0.7", None) };
    Level::try_from(number).map_or_else(|error| arg.refuse(error.to_string(), None), Some)
}
